"""The simulated network: TCP between numbered machines, with faults.

How data travels from one process to another::

    SimulatedStream.send_all -> Endpoint.send -> Flow.put -> Path.wake -> EventQueue.at
                             -> Path._arrive -> Flow.attempt -> Endpoint.arrive -> receive_some

- ``Network``: machines, faults, and processes that start, pause, resume and die.
- ``HostNetwork``: the network as one process sees it; a ``StreamNetwork`` for the real
  ``WebSocketTransport``.
- ``FrameTransport``: a ``Transport`` over the same paths without WebSockets, for speed.
- ``address_of``: the address of a machine.

A *path* is one direction between two machines. A *flow* is one direction of a connection, which has
two *endpoints*. The network has no tasks, and schedules no events while no data is in flight.

While a fault pauses a process, its machine is ``frozen``, and its tasks wait on ``thawed``.
"""
