"""One Trio run under simulation: virtual time, seeded randomness, a reproducible task order,
processes that can be paused, and no access to the real world.

::

    trio.run -- asks for the order of a batch --> TaskOrder     (scheduling)
             -- asks how long to sleep ---------> VirtualClock  (virtual_clock): jumps, never sleeps
             -- reports runnable tasks ---------> Processes     (processes): holds back paused ones

``simulate`` (running) connects these parts. Its callers have three duties:

- Take all randomness from ``Runtime.random``.
- Inject faults from ``VirtualClock.at``, when no batch of tasks is half done.
- Record nothing that depends on ``id``, ``hash`` or the order of a set.

``sandbox`` and ``body_watch`` detect escapes. Each kind has a ``Cure``, which is the advice in its
error message.
"""
