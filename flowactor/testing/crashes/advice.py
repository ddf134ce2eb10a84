"""The fixes that reports suggest, in the terms of the system that runs the code."""

from typing import Final

from attrs import evolve, frozen

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.observers.files import is_file
from flowactor.testing.crashes.observers.services import COLLECTION
from flowactor.testing.crashes.observers.smtp import EMAIL

_STEP_KEY: Final = "fa.step_info().idempotency_key"


def may_repeat(what: str) -> str:
    """How to excuse a repetition."""
    marker = f'@pytest.mark.crash_test(may_repeat=["{what}"])'
    return f"if a repetition is harmless, mark the test with {marker}"


def ignore(columns: str) -> str:
    """How to excuse a difference."""
    marker = f'@pytest.mark.crash_test(ignore=["{columns}"])'
    return f"if the difference is harmless, mark the test with {marker}"


@frozen(eq=False)
class Advice:
    """The words for one kind of code.

    Attributes:
        noun: what reports call it.
        key: what is the same in each of its attempts.
        at_most_once: how to keep it from running twice.
        once: a ready-made way to make its SQL writes take effect once.
        caveat: when it is repeated at all.
        split: another way to keep its parts from being lost or repeated together.
    """

    noun: str
    key: str
    at_most_once: str = "record that it is done before you do it, and check that record first"
    once: str = ""
    split: str = ""
    caveat: str = ""

    def for_loss(self, crashed_after: str) -> tuple[str, ...]:
        """For work that the retry does not do."""
        if crashed_after.startswith(("removing", "renaming")):
            return (
                "the retry no longer finds the file. Remove or rename it last, after the commit",
            )
        belief = "the retry believes that the work is done or in progress"
        return (f"{belief}. Record that only after the work{self.split}",)

    def for_failure(self) -> tuple[str, ...]:
        """For a retry that raises."""
        fix = f"let the {self.noun} accept that an earlier attempt has done part of its work"
        return (fix + self.split,)

    def for_result(self) -> str:
        """For a difference that only the test or a later step sees."""
        return (
            f"the {self.noun} runs again after a crash. Let it recognize its earlier attempt by"
            f" {self.key}, and give the same result"
        )

    def for_repetition(self, effect: Effect) -> tuple[str, ...]:
        """For a message that is sent too often."""
        what = effect.what
        lose = f"if losing it is better than repeating it, {self.at_most_once}"
        if isinstance(effect.key, tuple):
            return f"its path differs in each attempt. Derive it from {self.key}", may_repeat(what)
        if effect.key is not None:
            return (f"its key differs in each attempt. Derive it from {self.key}",)
        if what == EMAIL:
            return lose, may_repeat(what)
        if what.endswith((".delay()", ".apply_async()", ".enqueue()", "send_task()")):
            return f"make the task that it enqueues idempotent. Then, {may_repeat(what)}", lose
        where = "as idempotency_key=" if what.endswith("()") else "as its id"
        where = "in the header Idempotency-Key" if what.startswith(("POST", "PATCH")) else where
        return f"if the receiver supports it, send {self.key} {where}", lose, may_repeat(what)

    def for_store(self, name: str, gain: int, crashed_after: str) -> tuple[str, ...]:
        """For a table or a file that has ``gain`` more rows than it should."""
        if is_file(name) and crashed_after.startswith(("opening", "writing")):
            fix = "write a temporary file, and rename it when it is complete"
        elif gain < 0:
            return self.for_loss(crashed_after)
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
        if gain < 0:
            return fix, *self.for_loss(crashed_after)
        return fix, may_repeat(name) if gain else ignore(f"{name}.COLUMN")


STEP: Final = Advice(
    "step",
    _STEP_KEY,
    "use @fa.step(at_most_once=True)",
    "put @once (Django) or @db.once (SQLAlchemy) below @fa.step, or ",
    ", or make each part a step of its own",
)
AT_MOST_ONCE: Final = evolve(STEP)
"""Marks a step that is never repeated."""
CELERY_TASK: Final = Advice(
    "task",
    "a stable id (of the record, or self.request.id)",
    "turn acks_late off for this task. Celery then does not repeat it after a crash",
)
EARLY_CELERY_TASK: Final = evolve(
    CELERY_TASK,
    at_most_once="keep acks_late off",
    caveat=(
        "this task has acks_late off, so a crash now loses the rest of its work instead. It runs"
        " again if you turn that on, or enqueue it again"
    ),
)
DJANGO_TASK: Final = Advice("task", "a stable id (of the record, or context.task_result.id)")
FUNCTION: Final = Advice("function", "a stable id (of the record or the job)")
