"""The rules by which an open run makes progress. The state that they change is in ``machine.runs``.

- ``advance`` applies an activation, and ``continuation`` restarts a run with an empty history.
- ``steps`` and ``timers`` handle what the code waits for.
- ``holds`` keeps a paused, delayed or queued run from executing.
- ``call_identities`` and ``traces`` identify a run's calls to the outside world.
"""
