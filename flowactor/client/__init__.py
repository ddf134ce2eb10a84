"""The client API: start, inspect and control workflows from application code.

``Client`` is the same class in a node's process (``node.client``) and over the network
(``connect``). Every change is applied at most once, however often it is retried, and every call
either succeeds, raises a typed error, or reports that its outcome is unknown.

The modules of this package define the public objects. ``connection`` sends their requests to the
cluster, and ``views`` converts the answers to JSON.

The blocking classes in ``flowactor.sync`` are generated from this package.

**Rejected alternatives.**

- *Async generators for streams.* Leaving a loop with ``break`` would need ``aclosing(...)`` to
  avoid a warning from Trio. Streams hold no resources, so they are plain objects with
  ``__anext__``.
- *``ParamSpec`` for ``start``.* It cannot be combined with extra keywords such as ``id=``. A
  ``TypeVarTuple`` can, but makes workflow arguments positional.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.client.actor_handle import ActorHandle
    from flowactor.client.bulk import BulkOperation
    from flowactor.client.bulk_run import BulkReport
    from flowactor.client.calls.typed import call
    from flowactor.client.client import Client
    from flowactor.client.cluster import Cluster
    from flowactor.client.cluster_variable import ClusterVariable
    from flowactor.client.connection.channel import Channel
    from flowactor.client.connection.connect import connect
    from flowactor.client.exports import ExportedHistory
    from flowactor.client.handle import WorkflowHandle
    from flowactor.client.messages import Message
    from flowactor.client.ranges import Range
    from flowactor.client.selection import Selection
    from flowactor.client.streams import StreamReader
    from flowactor.client.variable_values import Versioned
    from flowactor.workflow.starting.calls import Call
else:
    import_on_first_use()

__all__ = [
    "ActorHandle",
    "BulkOperation",
    "BulkReport",
    "Call",
    "Channel",
    "Client",
    "Cluster",
    "ClusterVariable",
    "ExportedHistory",
    "Message",
    "Range",
    "Selection",
    "StreamReader",
    "Versioned",
    "WorkflowHandle",
    "call",
    "connect",
]
