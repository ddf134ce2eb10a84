"""Node depth: whole nodes as in production, in one Trio run.

Real are ``flowactor.node.Node`` with everything below it, down to SQLite and WebSocket frames, and
the clients. Simulated are the ports: clocks, randomness, disks and the network.

::

    simulate_nodes -- NodeCluster -- NodeHost (clock, disk) -- SimulatedProcess (a Node)
                   |- NodeClients (the remote client, on machines of their own)
                   `- Recovery (liveness and final checks)
"""
