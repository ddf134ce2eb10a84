"""Node depth: whole nodes as in production, in one Trio run.

Real are ``flowactor.node.Node`` with everything below it, down to SQLite and WebSocket frames, and
the clients. Simulated are the ports: clocks, randomness, disks and the network.

::

    simulate_nodes -- NodeCluster -- NodeHost (clock, disk) -- SimulatedProcess (a Node)
                   |- NodeClients (the remote client, on machines of their own)
                   `- Recovery (liveness and final checks)
"""

from flowactor.simulation.nodes.clients import NodeClients
from flowactor.simulation.nodes.cluster import NodeCluster, NodeHost
from flowactor.simulation.nodes.run import simulate_nodes
from flowactor.simulation.places import ProcessDied

__all__ = ["NodeClients", "NodeCluster", "NodeHost", "ProcessDied", "simulate_nodes"]
