"""The replicated state of queues and schedules. Their logic is in ``flowactor.library``.

Each queue and schedule is run by a built-in keyed actor.
"""
