"""Verifies the cost model of ``docs/internals/scalability.md`` with simulated clusters of up to 80
processes and 30 groups, by counting messages, bytes and syncs. Run it with ``python -m
simulations.scale``.
"""
