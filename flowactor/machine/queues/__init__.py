"""The replicated state of queues and schedules, and the policy of queues.

Each queue and schedule is a built-in keyed actor of ``flowactor.library``. A queue's decisions are
in ``policy``, which the state machine usually calls without waking that actor (``direct``).
"""
