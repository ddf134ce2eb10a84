"""Checkers of individual features, such as actors, queues, schedules and workers."""
