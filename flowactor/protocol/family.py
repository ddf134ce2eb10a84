"""The parent, the children and the undelivered messages of a run, as clients see them."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record


@record(530)
@frozen
class ChildView:
    """A child. It is ``pending`` until its parent has its outcome, or has ended itself."""

    workflow_id: str
    run_id: str
    on_parent_close: str
    pending: bool


@record(531)
@frozen
class MessageView:
    """A message to the workflow id ``target`` whose sender is still waiting for a response.

    ``message`` describes it for display, such as ``signal approve``.
    """

    target: str
    message: str
    since_ns: int


@record(532)
@frozen
class FamilyView:
    """The relations of a run to other runs.

    Attributes:
        parent: the workflow id of the run that started it, if any.
        children: in the order of their starts. A long list has only pending and recent children.
        children_total: how many starts it has asked for.
        messages: the oldest of its ``undelivered`` messages.
        awaited: the oldest results and updates of other runs for which it has no reply.
    """

    parent: str = ""
    children: tuple[ChildView, ...] = ()
    children_total: int = 0
    messages: tuple[MessageView, ...] = ()
    undelivered: int = 0
    awaited: tuple[MessageView, ...] = ()
