"""Plans forks from the history of the original run. ``planning`` is the entry point.

The steps and messages in the origin's history are its ``effects``, and each has its index among the
commands as its number. A ``ForkPoint`` divides them: the fork *keeps* a call if it relies on the
origin's outcome, and otherwise repeats it. The fork *reaches* an activation if it receives all
events of that activation. It *joins* a run that has continued the work of an unfinished child.
"""
