"""The lines that the branching flow of ``floxide.py`` is expected to log."""

LOGS = [
    "InitialNode: starting workflow",
    "SplitNode: spawning two branches",
    "BranchA executed",
    "BranchB executed",
]
