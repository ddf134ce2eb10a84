"""Plans forks from the history of the original run. ``planning`` is the entry point.

``workflow.forks`` analyzes a single history, and explains the terms. This package chooses the fork
point, reads the run's relatives, and builds the request.
"""
