"""Backups in a store: their format, and how to write, list, prune, restore and verify them.

``client/backups/taking.py`` takes the data from a running cluster.
``docs/internals/packages/backups.md`` describes the layout and the guarantees.
"""
