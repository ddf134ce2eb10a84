"""Flowactor for programs without an event loop: Django, Flask, scripts, notebooks.

The methods of these clients match ``flowactor.Client``, but block instead of being awaited.
Any thread may use them. Most of this package is generated from ``flowactor.client``.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.sync.actor_handle import ActorHandle
    from flowactor.sync.bulk import BulkOperation
    from flowactor.sync.client import Client
    from flowactor.sync.cluster import Cluster
    from flowactor.sync.cluster_variable import ClusterVariable
    from flowactor.sync.connecting import Connection
    from flowactor.sync.handle import WorkflowHandle
    from flowactor.sync.in_steps import step_client
    from flowactor.sync.lazy_connection import connect
    from flowactor.sync.node import Node
    from flowactor.sync.selection import Selection
    from flowactor.sync.streams import StreamReader
    from flowactor.sync.worker import Worker
else:
    import_on_first_use(public=True)

__all__ = [
    "ActorHandle",
    "BulkOperation",
    "Client",
    "Cluster",
    "ClusterVariable",
    "Connection",
    "Node",
    "Selection",
    "StreamReader",
    "Worker",
    "WorkflowHandle",
    "connect",
    "step_client",
]
