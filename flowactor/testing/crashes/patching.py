"""Wraps the functions of libraries when they are imported, and only under ``--crash-test``.

These are the tools of the observers. ``replace`` installs any wrapper. ``surround`` puts a context
manager around the calls that a step makes, ``observe`` reports them as effects, and ``cover`` hides
them.

Of several patches on one function, the last is the outermost. Inside ``observe`` and ``cover``,
``current_attempt()`` is None, so inner patches do not see the step.
"""

import functools
import inspect
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, cast

from flowactor.errors import InvalidInput
from flowactor.testing.crashes.effects import Effect, ObservedAttempt, covered, current_attempt

Surround = Callable[..., AbstractContextManager[object]]
"""Takes the attempt and the arguments of a call, and returns what surrounds the call."""


_COPIED: Final = (*functools.WRAPPER_ASSIGNMENTS, "__kwdefaults__")


class _Imports(MetaPathFinder):
    """Calls functions once their module has been imported."""

    def __init__(self) -> None:
        self.is_active = False
        self.waiting: Final[dict[str, list[Callable[[ModuleType], None]]]] = {}

    def catch_up(self) -> None:
        """Call the waiting functions of the modules that have been imported already."""
        for name in [name for name in self.waiting if self.is_active and name in sys.modules]:
            self.imported(sys.modules[name])

    def imported(self, module: ModuleType) -> None:
        for function in self.waiting.pop(module.__name__, ()):
            function(module)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Let the other finders locate a module that must be patched, and wrap its loader."""
        if fullname not in self.waiting:
            return None
        specs = (x.find_spec(fullname, path, target) for x in sys.meta_path if x is not self)
        spec = next(filter(None, specs), None)
        if spec is not None and spec.loader is not None:
            spec.loader = _NotifyingLoader(spec, spec.loader)
        return spec


class _NotifyingLoader(Loader):
    """Loads a module with its real loader, which it puts back, and then applies the patches."""

    def __init__(self, spec: ModuleSpec, loader: Loader) -> None:
        self._spec: Final = spec
        self._loader: Final = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        self._spec.loader = module.__loader__ = self._loader
        self._loader.exec_module(module)
        _IMPORTS.imported(module)


_IMPORTS: Final = _Imports()


def activate() -> None:
    """Apply all patches, now or when their modules are imported."""
    if not _IMPORTS.is_active:
        _IMPORTS.is_active = True
        sys.meta_path.insert(0, _IMPORTS)
    _IMPORTS.catch_up()


def when_imported(module: str, function: Callable[[Any], None]) -> None:
    """Call ``function`` with a module, once that is imported and the crash test is active."""
    _IMPORTS.waiting.setdefault(module, []).append(function)
    _IMPORTS.catch_up()


def replace(target: str, wrap: Callable[[Any], Any], *, is_optional: bool = False) -> None:
    """Replace ``"module:Class.method"`` or ``"module:function"`` with ``wrap`` of the original.
    ``is_optional`` is for what only some versions of a library have.
    """
    name, _, path = target.partition(":")
    if not path:
        raise InvalidInput(f"{target!r} is not a valid target: write 'module:Class.method'")

    def patch(module: ModuleType) -> None:
        *parents, attribute = path.split(".")
        try:
            owner = functools.reduce(getattr, parents, module)
            original = getattr(owner, attribute)
        except AttributeError:
            if is_optional:
                return
            raise InvalidInput(
                f"the crash test cannot observe {target}: it does not exist"
            ) from None
        setattr(owner, attribute, functools.wraps(original)(wrap(original)))

    when_imported(name, patch)


def surrounded(original: Callable[..., Any], manager: Surround) -> Callable[..., Any]:
    """Wrap a plain or async function so that calls from a step run inside ``manager``."""

    def plain(*args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return original(*args, **kwargs)
        with manager(attempt, *args, **kwargs):
            return original(*args, **kwargs)

    async def awaited(*args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return await original(*args, **kwargs)
        with manager(attempt, *args, **kwargs):
            return await original(*args, **kwargs)

    return awaited if inspect.iscoroutinefunction(original) else plain


def surround(target: str, manager: Surround, *, is_optional: bool = False) -> None:
    """Replace a function with its ``surrounded`` version."""
    replace(target, lambda original: surrounded(original, manager), is_optional=is_optional)


def copy_of(function: FunctionType) -> FunctionType:
    """A function that keeps this one's behavior after ``redirect``."""
    # None is the name, which ``update_wrapper`` fills in.
    parts = function.__code__, function.__globals__, None, function.__defaults__
    copy = functools.update_wrapper(FunctionType(*parts, function.__closure__), function, _COPIED)
    # The original will wrap this copy, so a link back would make ``inspect.unwrap`` fail.
    del vars(copy)["__wrapped__"]
    vars(copy).update(vars(function))
    return cast("FunctionType", copy)


def redirect(function: FunctionType, wrapper: Callable[..., Any]) -> None:
    """Make a function call ``wrapper`` instead, by replacing its code object.

    Rebinding its name would miss the registries and closures that already hold the function. Python
    accepts only code with as many free variables as before, so the generated code mentions each of
    them. The wrapper is passed in as the default of a keyword argument.
    """
    free = ", ".join(function.__code__.co_freevars)
    prefix, wait = ("async", "await") if inspect.iscoroutinefunction(wrapper) else ("", "")
    # ``True or [...]`` mentions the free variables without reading them.
    source = (
        f"def outer({free}):\n"
        f"    {f'{prefix} def'.strip()} call(*_args, _flowactor_wrapper, **_kwargs):\n"
        f"        __tracebackhide__ = True or [{free}]\n"
        f"        return {wait} _flowactor_wrapper(*_args, **_kwargs)\n"
    )
    code = compile(source, "<crash test>", "exec")
    # The code of a nested function is a constant of the enclosing code. Descend two levels.
    for _ in ("outer", "call"):
        code = next(each for each in code.co_consts if isinstance(each, CodeType))
    function.__code__ = code.replace(co_name=function.__name__)
    function.__kwdefaults__ = (function.__kwdefaults__ or {}) | {"_flowactor_wrapper": wrapper}
    vars(function).update(vars(wrapper))


def cover(*targets: str) -> None:
    """Hide what these functions send from all observers, because it has no effect. An example is
    the handshake of a database connection.
    """
    for target in targets:
        surround(target, lambda *_, **__: covered(), is_optional=True)


def observe(target: str, describe: Callable[..., Effect | None]) -> None:
    """Teach ``pytest --crash-test`` the effects of another library. Without that flag, this does
    nothing. Call it in ``conftest.py``::

        observe("kafka:KafkaProducer.send", lambda _, topic, *args, **options: Effect(
            f"a message to {topic}", is_message=True))

    Args:
        target: a plain or async function, as ``"module:Class.method"`` or ``"module:function"``.
        describe: gets the arguments of each call in a step, and returns its effect, or None if
            the call only reads.

    Raises:
        InvalidInput: there is no such function. This is raised when its module is imported.
    """

    def without_attempt(_attempt: ObservedAttempt, /, *args: Any, **kwargs: Any) -> Effect | None:
        return describe(*args, **kwargs)

    observe_with_attempt(target, without_attempt)


def observe_with_attempt(target: str, describe: Callable[..., Effect | None]) -> None:
    """Like ``observe``, but ``describe`` gets the attempt before the arguments of the call."""

    @contextmanager
    def manager(attempt: ObservedAttempt, /, *args: Any, **kwargs: Any) -> Iterator[None]:
        with covered():
            effect = describe(attempt, *args, **kwargs)
        if effect is not None:
            attempt.before_write(effect.what)
        with covered() if effect is None else attempt.happening(effect):
            yield

    surround(target, manager)
