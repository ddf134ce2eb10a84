"""The parts of an open run: its inbox, pending steps, timers, variables, counters and hold.

Each module declares the table of one part, makes every change to that part, and remembers which
rows changed. The rules that decide on these changes are in ``machine.execution``.
"""
