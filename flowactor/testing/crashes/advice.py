"""The fixes that the crash test suggests in its reports.

The right fix depends on the system that runs the code. For example, a step can recognize a repeated
attempt by its idempotency key, whereas a Celery task needs ``self.request.id``. The end of this
file defines an ``Advice`` for each kind of code, and each ``for_...`` method words the fixes for
one kind of finding.

Other modules tell the kinds of code apart by the identity of their ``Advice``, so the class must
keep ``eq=False``.
"""

import re
from collections.abc import Sequence
from typing import Final, Literal

from attrs import evolve, frozen

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers.files import is_file
from flowactor.testing.crashes.observers.services import COLLECTION
from flowactor.testing.crashes.observers.smtp import EMAIL

LockKind = Literal["", "expiring", "permanent"]
"""The kind of lock that a crashed attempt has left in the way of its retry, if any."""

_STEP_KEY: Final = "fa.step_info().idempotency_key"


# Matches the description of an email, or of a mocked call such as ``send_mail()``.
_MAIL: Final = re.compile(
    rf"(?i){EMAIL}|.*(mail(er|_admins|_managers)?|emailmessage\S*)(\.send\w*)?\(\)"
)
_LOCK: Final = (
    "if a lock keeps the retry out, give the lock a timeout, and let the retry wait for it"
)
_EXPIRING_LOCK: Final = (
    "the lock of the crashed attempt has not expired when the retry begins, so let the retry wait"
    " for it"
)


def may_repeat(what: str) -> str:
    """Tell the user how to mark a repeated effect as harmless."""
    marker = f'@pytest.mark.crash_test(may_repeat=["{what}"])'
    return f"if a repetition is harmless, mark the test with {marker}"


def ignore(columns: Sequence[str]) -> str:
    """Tell the user how to mark differences in these columns as harmless."""
    names = ", ".join(f'"{each}"' for each in columns)
    marker = f"@pytest.mark.crash_test(ignore=[{names}])"
    return f"if the difference is harmless, mark the test with {marker}"


@frozen(eq=False)
class Advice:
    """The words for one kind of code. Following any one fix must make the test pass.

    Attributes:
        noun: what reports call it.
        key: what is the same in each of its attempts.
        at_most_once: how to keep it from running twice, if its system can.
        once: a ready-made way to make its SQL writes take effect once. Another fix is appended to
            it, so it ends with ", or ".
        never_repeated: why its system does not repeat it after a crash.
        is_periodic: a schedule calls it again, after the locks of a crashed call have expired.
    """

    noun: str
    key: str
    at_most_once: str = ""
    once: str = ""
    never_repeated: str = ""
    is_periodic: bool = False

    def for_loss(
        self, crashed_after: str, message: Effect | None, lock: LockKind
    ) -> tuple[str, ...]:
        """The fixes for work that is lost because the retry skips it.

        If the lost work includes a ``message``, the fix may cause that message to be sent twice, so
        the advice covers the repetition too.
        """
        fix = (
            "the retry no longer finds the file. Remove or rename it last"
            if crashed_after.startswith(("removing", "renaming"))
            else "the retry believes that the work is done or in progress. Record that only after"
            " the work, or in the same transaction"
        )
        if message is not None and not self.never_repeated:
            ways = [x for x in self.for_repetition(message) if not x.startswith("if losing")]
            fix += f". A crash can then repeat {message.what}: {'; or '.join(ways)}"
        if not lock:
            return (fix,)
        return _EXPIRING_LOCK if lock == "expiring" else _LOCK, fix

    def for_failure(self, *, is_waiting: bool) -> tuple[str, ...]:
        """For a retry that raises, or never ends."""
        if is_waiting:
            return ("if the crashed attempt has left a lock behind, give that lock a timeout",)
        return (f"let the {self.noun} accept that an earlier attempt has done part of its work",)

    def for_result(self) -> str:
        """For a difference that only the test or a later step sees."""
        return (
            f"the {self.noun} runs again after a crash. Let it recognize its earlier attempt by"
            f" {self.key}, and give the same result"
        )

    def for_repetition(self, effect: Effect) -> tuple[str, ...]:
        """For a message that is sent too often."""
        what = effect.what
        # ``for_loss`` recognizes this fix by its first two words.
        accept_loss = f"if losing it is better than repeating it, {self.at_most_once}"
        lose = [accept_loss] if self.at_most_once else []
        # A message that was repeated despite a key must have had different keys. A tuple is the
        # path of a PUT or DELETE request, or of an object in S3.
        if isinstance(effect.key, tuple):
            return f"its path differs in each attempt. Derive it from {self.key}", may_repeat(what)
        if effect.key is not None:
            return (f"its key differs in each attempt. Derive it from {self.key}",)
        if _MAIL.fullmatch(what) or what.startswith("Redis"):  # they have no idempotency key
            return *lose, may_repeat(what)
        if what.endswith((".delay()", ".apply_async()", ".enqueue()", "send_task()")):
            return f"make the task that it enqueues idempotent. Then, {may_repeat(what)}", *lose
        if what.startswith(("POST", "PATCH")):
            where = "in the header Idempotency-Key"
        elif what.endswith("()"):  # the call of a mock or a fake
            where = "as idempotency_key="
        else:
            where = "as its id"
        return f"if the receiver supports it, send {self.key} {where}", *lose, may_repeat(what)

    def for_half_file(self) -> tuple[str, ...]:
        """For a file that a crash has cut short."""
        return ("write a temporary file, and rename it when it is complete",)

    def for_store(self, name: str, gain: int, columns: Sequence[str] = ()) -> tuple[str, ...]:
        """The fixes for a table, file or other store whose contents a retry has left wrong.

        ``gain`` is the number of surplus rows, and is negative if rows are missing. ``columns`` are
        the columns whose values differ.
        """
        if gain < 0:
            fix = (
                "the retry has removed further rows. If they were not due, select the rows by a"
                " condition that removing them does not change, such as their ids"
            )
        elif is_file(name):
            fix = f"write the whole file in each attempt, under a name derived from {self.key}"
        elif name.startswith("Redis"):
            fix = f"set values instead of changing them, or check and store {self.key} in a script"
        elif name.startswith(COLLECTION):
            fix = f"set values instead of changing them, and upsert documents by {self.key}"
        else:
            fix = (
                f"{self.once}do all writes in one transaction that stores {self.key} in a unique"
                " column"
            )
        if columns:
            return fix, ignore([f"{name}.{column}" for column in columns])
        return fix, may_repeat(name)


STEP: Final = Advice(
    "step",
    _STEP_KEY,
    "use @fa.step(at_most_once=True)",
    "put @once (Django) or @db.once (SQLAlchemy) below @fa.step, or ",
)
AT_MOST_ONCE: Final = evolve(STEP)
"""The same advice as ``STEP``, as a separate object that marks a step that is never repeated."""
CELERY_TASK: Final = Advice(
    "task",
    "a stable id (of the record, or self.request.id)",
    "turn acks_late off for this task. Celery then does not repeat it after a crash",
)
EARLY_CELERY_TASK: Final = evolve(
    CELERY_TASK, at_most_once="", never_repeated="has acks_late off, so Celery does not repeat it"
)
PERIODIC_CELERY_TASK: Final = evolve(CELERY_TASK, is_periodic=True)
DJANGO_TASK: Final = Advice("task", "a stable id (of the record, or context.task_result.id)")
AT_MOST_ONCE_TASK: Final = evolve(
    DJANGO_TASK, never_repeated="has the option at_most_once, so it is not repeated"
)
SINGLE_TASK: Final = evolve(
    DJANGO_TASK, never_repeated="has maximum_attempts=1, so it is not repeated"
)
FUNCTION: Final = Advice("function", "a stable id (of the record or the job)")
