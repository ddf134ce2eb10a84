"""Encodes the arguments of ``@app.task`` by their type hints, as for a step that is started alone.

The result is one payload inside the ``Job``, which a node stores without reading it. So a node with
older code accepts a task even if it lacks the task's parameters or their classes.

**Why a removed field must be declared.** A step's node has made the call itself, so its class is at
least as new as the caller's. A task comes from another process, which may be deployed first. Nor
does the order of deploys help: a rollback leaves the same class as a removal, and must lose no
field.
"""

import functools
import inspect
import typing
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter
from typing import Any, Final

from flowactor._support.lazy_annotations import read_signature, set_annotations
from flowactor.codec.changes.classes import names_of
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.guard import caller_role, refusing_all_code
from flowactor.codec.payloads.validating_hints import with_value_types
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.tasks.jobs import JOB_INPUT
from flowactor.workflow.engine.plain_types import has_plain_types
from flowactor.workflow.engine.signatures import Signature

_EMPTY: Final[dict[Any, object]] = {Parameter.VAR_POSITIONAL: (), Parameter.VAR_KEYWORD: {}}


class TaskArguments:
    """The parameters of a task's function. Its hints are resolved on first use."""

    def __init__(self, function: Callable[..., Any], task: str) -> None:
        self._function: Final = function
        self._where: Final = f"arguments of task {task}"
        self._declared: Final = read_signature(function)

    @property
    def returns(self) -> Any:
        """The type of the task's result."""
        return self._stored.returns

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Encode the arguments of a call.

        Raises:
            InvalidInput: the function does not accept them, or one does not match its type.
        """
        try:
            bound = self._declared.bind(*args, **kwargs)
        except TypeError as error:
            raise InvalidInput(f"{self._where}: {error}") from None
        return payloads.for_request(self._stored.encode, (), bound.arguments)

    def decode(self, data: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The inverse of ``encode``. An unknown field is refused, since it may be from newer code.

        Raises:
            InvalidInput: the arguments do not fit this version of the function.
        """
        try:
            values = self._values(data, strict=True)
        except InvalidInput:
            self._values(data, strict=False)  # its error names the remedy for an unknown field
            raise
        for name, parameter in self._declared.parameters.items():
            if parameter.kind is Parameter.VAR_KEYWORD and name in values:
                # A deploy may have given one of these keywords a parameter of its own.
                extra = values[name] = dict(values[name])
                values.update({key: extra.pop(key) for key in self._keywords & extra.keys()})
        bound = inspect.BoundArguments(self._declared, values)
        return bound.args, bound.kwargs

    def surely_fit(self, data: bytes) -> bool:
        """True if ``decode`` would accept the arguments, and if that shows without running any
        converter or constructor of the user's.
        """
        try:
            with refusing_all_code():
                self._values(data, strict=True)
        except (InvalidInput, ConfigurationError):
            return False
        return True

    def _values(self, data: bytes, *, strict: bool) -> dict[str, Any]:
        """Refuse to lose a field, even of a Pydantic model, which ``strict`` does not cover."""
        # Only an operator can start a run.
        with caller_role(is_operator=True), noting_differences() as differences:
            _, values = self._stored.decode(data, strict=strict)
        for lost in differences.kept.by_class.values():
            if names := ", ".join(f'"{name}"' for name in lost.fields):
                raise InvalidInput(
                    f"{self._where}: {lost.cls.__qualname__} has no field"
                    f" {next(iter(lost.fields))!r}. If you have removed it, decorate the class with"
                    f" @fa.changed(removed=[{names}])"
                )
        return values

    @functools.cached_property
    def plain_parameters(self) -> str:
        """Describes the parameters if they all have types of Python itself. Functions with the same
        description accept the same arguments. It is empty if other types take part.
        """
        if not has_plain_types(self._stored):
            return ""
        hints = self._stored.hints
        parameters = [
            (name, each.kind.name, each.default is Parameter.empty, hints.get(name))
            for name, each in self._declared.parameters.items()
        ]
        changes = names_of(inspect.unwrap(self._function), self._declared.parameters)
        return repr((parameters, changes.other, changes.removed))

    @functools.cached_property
    def compared_by(self) -> Signature:
        """Lets the replay of a workflow compare its call of the task with the recorded call."""
        return _TaskCall(self._stored)

    @functools.cached_property
    def _keywords(self) -> set[str]:
        kinds = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        return {name for name, each in self._declared.parameters.items() if each.kind in kinds}

    @functools.cached_property
    def _stored(self) -> Signature:
        """The parameters as they are stored: ``*args`` is a tuple, and ``**kwargs`` a dict."""
        try:
            hints = typing.get_type_hints(self._function, include_extras=True)
        except NameError as error:
            raise ConfigurationError(
                f"{self._where}: {error}; a type hint must name something at the top of its module"
            ) from error
        hints = {name: with_value_types(hint) for name, hint in hints.items()}

        @functools.wraps(self._function)
        def stored() -> None:
            """Never called."""

        parameters = []
        for name, each in self._declared.parameters.items():
            default = _EMPTY.get(each.kind, each.default)
            parameters.append(Parameter(name, Parameter.KEYWORD_ONLY, default=default))
            if each.kind in _EMPTY:
                hints[name] = _collected(each, hints.get(name, Any))
        vars(stored)["__signature__"] = inspect.Signature(parameters)
        set_annotations(stored, hints)
        return Signature(stored, self._where).keeping_names()


class _TaskCall(Signature):
    """Reads a whole ``Job`` as a call of its task. The queue, the priority and the delay are left
    out, because a deploy may change them, like the options of any child.
    """

    def __init__(self, stored: Signature) -> None:
        super().__init__(stored.function, stored.where)
        self._stored: Final = stored

    def by_name(self, data: bytes) -> dict[str, Any]:
        (job,) = payloads.decode_payload(data, JOB_INPUT, self.where)
        return {"the task": job.task, **self._stored.by_name(job.args[0])}


def _collected(parameter: Parameter, hint: Any) -> Any:
    """The type of all values that ``*args: hint`` or ``**kwargs: hint`` collects."""
    if getattr(typing.get_origin(hint), "_name", "") == "Unpack":
        return typing.get_args(hint)[0]
    return tuple[hint, ...] if parameter.kind is Parameter.VAR_POSITIONAL else dict[str, hint]
