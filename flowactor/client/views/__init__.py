"""The JSON form of runs, queues, nodes and groups, shared by the command line and the dashboard.

The shapes are derived from the fields of the records that nodes return (``json_shapes``), so a new
field appears in every output. Keys may be added, but their names and meanings never change.

The exception is an optional field of ``RunView``. Add such a field to ``runs.run`` for lists, or to
``runs.run_in_full`` for a single run.
"""
