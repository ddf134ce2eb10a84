"""Backups in a store: their format, and how to write, list, prune, restore and verify them.

``manifest`` describes the format, ``catalog`` the pruning, and ``blob_collection`` the deletion of
blobs. ``client.backups.taking`` takes the data from a running cluster, and explains the procedure.

A backup's data is split into objects called *parts*, and its *manifest* lists them.
"""
