"""The commands, one module for each subject. ``main`` imports a module when its command is used.

``node`` and ``worker`` share their handling of signals. From ``defer_signals`` to
``release_signals``, signals are kept pending, so that none is lost before it has a handler. Inside
``ended_by_signals``, a signal ends the process. ``fork_if_init`` leaves a parent behind to reap
orphans in a container, and ``ForcedEnd`` ends the process if users' code blocks the shutdown.
"""
