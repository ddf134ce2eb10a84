"""The deterministic interpreter that runs workflow code and replays its history.

Start with ``interpreter`` and ``scheduler``. The package ``errors`` stores exceptions, and
``retries`` lets the retry of a failed run reuse its finished calls.

``interpreter`` is the entry point: it delivers the events of an activation, and ``scheduler``
resumes the run's tasks and collects their commands. During a replay, ``scheduler.replay`` has the
recorded commands, and ``command_matching`` compares the two. A mismatch parks the run.
"""
