"""Applies the access checks of a node to one account."""

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.observability import ignore
from flowactor.security import Account, Role

CLERK = Account("clerk", Role.OPERATOR, ("Order", "Refund"))


def access(node: fa.Node, observer=ignore, account=CLERK) -> Access:
    return Access(account, node.client._sender._channel.request, observer)
