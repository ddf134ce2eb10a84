"""How runs are started: options, queues and schedules, as users describe them."""
