"""Keeps the context variables and the decimal context of a run apart from everything else.

One thread executes the code of many runs, so that code must never use the thread's own variables.

- The constructor, the main task and plain handlers share the run's variables.
- A branch gets a copy of its parent's variables, and an async handler a copy of the run's.
- A condition is evaluated with the variables of the task that waits for it.
- Queries and validators get a copy that is thrown away, because replays do not repeat them.

A message can arrive while the main task is inside any block, such as a saga or
``decimal.localcontext``. Its handler is not inside that block. So it gets the run's own decimal
context, and its copy lacks flowactor's variables, whose names begin with ``flowactor``.

A run starts with the decimal context of the program, and records it (``readings``). In runs that
began below level ``RUN_CONTEXTS``, top-level tasks start without any variables, and all code has
the default decimal context.

``tests/workflow/engine/test_run_context.py`` checks these rules.
"""

import decimal
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Final, TypeVar, TypeVarTuple

from flowactor._support.decimal_settings import current_settings, use_settings
from flowactor.workflow.steps.thread_state import own_thread_state

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class RunContext:
    """The variables of one run, or of one message of a keyed actor.

    Attributes:
        program_decimals: the decimal settings of the code that has created this object.
    """

    __slots__ = ("_decimals", "_variables", "program_decimals")

    def __init__(self) -> None:
        self.program_decimals: Final = current_settings()
        self._variables = Context()
        self._decimals: decimal.Context | None = None  # None in older runs

    def begin(self, decimals: str) -> None:
        """Switch to the rules of level ``RUN_CONTEXTS``. Call this inside ``call``.

        Raises:
            ValueError: ``decimals`` are not the settings of a decimal context.
        """
        use_settings(decimals)
        self._decimals = decimal.getcontext()

    def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """Call code of the run that has no task."""
        return self._variables.run(self._call_with_own_decimals, function, args)

    def _call_with_own_decimals(self, function: Callable[[*Ts], T], args: tuple[*Ts]) -> T:
        of_block = None  # the decimal context of a block in which the main task waits
        if self._decimals is not None and decimal.getcontext() is not self._decimals:
            of_block = decimal.getcontext()
            decimal.setcontext(self._decimals)
        try:
            return function(*args)
        finally:
            if self._decimals is not None:
                self._decimals = decimal.getcontext()  # the code may have replaced it
            if of_block is not None:
                decimal.setcontext(of_block)

    def copy(self) -> Context:
        """Return variables that code can change without affecting the run."""
        copy = Context()
        copy.run(self._fill_copy)
        return copy

    def _fill_copy(self) -> None:
        for variable, value in self._variables.items():
            if not variable.name.startswith("flowactor"):
                variable.set(value)
        if self._decimals is not None:
            decimal.setcontext(self._decimals)
        own_thread_state()

    def for_main_task(self) -> Context:
        """Return the variables of the run's main task."""
        return Context() if self._decimals is None else self._variables

    def for_handler(self) -> Context:
        """Return the variables of a new task of an async handler."""
        return Context() if self._decimals is None else self.copy()

    def for_branch(self) -> Context:
        """Return the variables of a branch that the running task starts."""
        copy = copy_context()
        if self._decimals is not None:
            copy.run(own_thread_state)
        return copy

    def for_condition(self, of_task: Context) -> Context:
        """Return the variables with which a task's condition is evaluated while the task waits."""
        return self._variables if self._decimals is None else of_task

    def release(self) -> None:
        """Drop the values, which may refer to the run."""
        self._variables = Context()
