"""``Reseal`` changes only the stored form of the declaration that its node has read."""

from flowactor.identity import SCHEDULE_TYPE
from flowactor.levels import SEALED_SCHEDULES
from flowactor.machine.level import RaiseLevel
from flowactor.machine.queues.declarations import Declare, Reseal
from flowactor.machine.queues.declared import Declaration

ACTOR = f"{SCHEDULE_TYPE}/report"
FIRST, SECOND = Declaration(ACTOR, 1, b"first"), Declaration(ACTOR, 2, b"second")


def test_a_late_reseal_does_not_undo_a_deploy(group):
    """The same operation applies while the declaration is still in force."""
    reseal = Reseal(((ACTOR, Reseal.digest(FIRST), b"first, with a new key", "keyed"),))
    group.apply(RaiseLevel(SEALED_SCHEDULES, "test"), Declare((FIRST,)), reseal)
    assert group.machine.declarations.known[ACTOR].arguments == b"first, with a new key"
    group.apply(Declare((SECOND,)), reseal)
    assert group.machine.declarations.known[ACTOR] == SECOND
