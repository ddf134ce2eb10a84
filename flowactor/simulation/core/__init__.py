"""Core depth: the deciding parts of flowactor, driven by an event queue.

Real are the group and run actors and everything they drive: Raft, the state machine, interpreters,
sessions and proposals. Simulated are the parts below: links that carry messages as objects, logs
and rows in memory, and clients.

Nothing waits here. A turn of an actor is a function call. Only step bodies are Trio tasks, because
they are user code and may use all of Trio; their event loop shares the queue's virtual time.

There is a single Raft group, and the event queue is called ``heap``. Whoever gives a process work
sets its ``touched``, so that the cluster's next ``settle`` gives its actors their turns.
"""
