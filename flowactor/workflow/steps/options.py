"""Declares the options of a step. The docstring of ``step`` describes them."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Literal, TypedDict

from flowactor.workflow.engine.retries.call_matching import AfterRepair
from flowactor.workflow.scopes import Span
from flowactor.workflow.steps.calls import LoopKind

if TYPE_CHECKING:
    from flowactor.workflow.steps.definition import RetryPolicy

OnCancel = Literal["abandon", "wait"]


class CallOptions(TypedDict, total=False):
    """The options that ``Step.options`` can change for a call."""

    retry: "RetryPolicy | None"
    start_to_close: Span | None
    schedule_to_close: Span | None
    heartbeat: Span | None
    slots: int | None
    on_cancel: OnCancel | None
    cancel_timeout: Span | None


class StepOptions(CallOptions, total=False):
    """The options of a step with any kind of function."""

    name: str | None
    at_most_once: bool
    on: str | None
    after_repair: AfterRepair | None
    may_change: Iterable[str]


class AllOptions(StepOptions, total=False):
    """Adds ``process`` for plain functions, and ``loop`` for async functions."""

    process: bool
    loop: LoopKind | None


def check_names(function: str, given: Mapping[str, object], declared: type) -> None:
    """Raise ``TypeError`` for an option that is not declared, as Python does for a parameter."""
    for name in given:
        if name not in vars(declared)["__optional_keys__"]:
            raise TypeError(f"{function}() got an unexpected keyword argument {name!r}")
