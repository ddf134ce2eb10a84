"""Plans forks from the history of the original run. ``planning`` is the entry point."""
