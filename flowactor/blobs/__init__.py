"""Large values in a store outside the cluster, and the small references that workflows pass around.

``docs/internals/packages/blobs.md`` describes the format. ``backups`` deletes unreferenced blobs.
"""
