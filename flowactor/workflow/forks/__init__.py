"""Reads from a history what a retry must not repeat. ``finished_work`` is the entry point.

Clients use this to plan forks (``client.forks``), and actors to plan ``redeliveries``. The engine
follows those plans (``workflow.engine.retries``).

The steps and messages in the origin's history are its ``effects``, and each has its index among the
commands as its number. A ``ForkPoint`` divides them: the fork *keeps* a call if it relies on the
origin's outcome, and otherwise repeats it. The fork *reaches* an activation if it receives all
events of that activation. It *joins* a run that has continued the work of an unfinished child.
"""
