"""Intercepts the calls of mocks, and of the fakes that a test suite defines or patches in.

Each call goes to ``mock_effects.begin``, which decides whether it is an effect, and whether a retry
gets the earlier answer instead of reaching the mock or fake.

Mocks are easy, because they all share one ``__call__``. A *fake* is any function or class that is
defined in a test file, such as ``FakeMailer``. It has to be found and wrapped, since a profile hook
could see its calls but not answer them. Fakes are looked for at two times:

- When a test uses ``mock.patch`` or ``monkeypatch.setattr``, the new value is wrapped.
- When a step begins, the classes of the test suite are wrapped. The step's arguments, its resources
  and the globals of its module are searched for functions of the tests.

``begin`` returns None if the call is not observed, and otherwise ``(call, recording)``.
``call.make(recording, function)`` records the effect, and calls ``function`` unless the earlier
answer is replayed (``call.is_answered``). A fake must never be wrapped twice, so wrappers have the
attribute ``flowactor_stand_in``.
"""

import functools
import inspect
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import takewhile
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType
from typing import Any, Final
from weakref import WeakValueDictionary

from flowactor.testing.crashes import mock_effects
from flowactor.testing.crashes.patching import replace
from flowactor.testing.crashes.sources import is_test_file, is_users_file
from flowactor.workflow.definition import DEFINITION

_PROTOCOLS: Final = ("__call__", "__enter__", "__exit__", "__aenter__", "__aexit__")
"""Other special methods are left alone, because ``repr`` and ``==`` use them."""
_NOT_FAKES: Final = (DEFINITION, "_meta", "__table__", "model_fields", "acks_late", "subTest")
"""The attributes that identify workflows, models, Celery tasks and test cases."""
# ``find_fakes`` does not search instances of the classes of these modules, except for small dicts.
_OPAQUE: Final = ("builtins", "flowactor.", "unittest.", "mock.", "logging", "functools", "typing")
_SEARCH_DEPTH: Final = 3
_REGISTRY_SIZE_MAX: Final = 50
"""Larger dicts are taken for data, and are not searched."""
_SEEN_MODULES: Final[set[str]] = set()
_SEEN_CLASSES: Final[WeakValueDictionary[int, type]] = WeakValueDictionary()


def _is_special(name: str) -> bool:
    return name.startswith("__") and name.endswith("__") and name not in _PROTOCOLS


def _file_of(function: Any) -> str:
    """Return the user's file that defines a function, looking through the decorators of libraries.
    Return ``"<>"``, which names no file, for any other value.
    """
    function = function.func if type(function) is functools.partial else function
    while type(function) in (FunctionType, MethodType):
        file = str(getattr(getattr(function, "__code__", 0), "co_filename", "<"))
        if is_users_file(file):
            return file
        function = getattr(function, "__wrapped__", None)
    return "<>"


# -- unittest.mock --------------------------------------------------------------------------------


def _calling_mock(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the ``__call__`` that all mocks share."""

    def called(mock: Any, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        name = mock._extract_mock_name()  # noqa: SLF001  # mocks have no public name
        if _is_special(name.rpartition(".")[2]):
            return original(mock, *args, **kwargs)
        side_effect = mock.side_effect
        is_code = callable(side_effect) and not isinstance(side_effect, type)
        inner: Any = None  # the code that the mock runs, if it has more than prepared answers
        if is_code:
            inner = side_effect
        elif side_effect is None:
            inner = mock._mock_wraps  # noqa: SLF001
        file = _file_of(inner)
        signature = lambda: mock._spec_signature or inspect.signature(inner)  # noqa: E731, SLF001
        # Reading a property calls its mock without arguments, and the name "get" makes that a read.
        # A mock that passes the call on to the app's real code is a *spy*.
        begun = mock_effects.begin(
            "get" if "PropertyMock" in type(mock).__name__ and not args else name,
            lambda: mock_effects.arguments_of(signature, args, kwargs),
            owner=id(mock),
            is_fixed=inner is None,
            is_spy=is_users_file(file) and not is_test_file(file),
        )
        if begun is None:
            return original(mock, *args, **kwargs)
        call, recording = begun
        is_async = inspect.iscoroutinefunction(mock._execute_mock_call)  # noqa: SLF001
        function = functools.partial(original, mock, *args, **kwargs)
        # The crashed attempt has made the same call, and ``assert_called_once`` must still pass.
        if call.earlier is not None and inner is not None:
            uncounted = _uncounted_async if is_async else _uncounted
            function = functools.partial(uncounted, mock, functools.partial(inner, *args, **kwargs))
        if not is_async:
            return call.make(recording, function)
        coroutine = None if call.is_answered else function()  # the mock counts the call now
        return call.make_async(recording, lambda: coroutine or function())

    return called


def _uncounted(mock: Any, function: Callable[[], Any]) -> Any:
    """Run the code behind a mock again, but leave the mock's record of its calls as it is."""
    result = function()
    # A side effect that returns ``mock.DEFAULT`` asks for the mock's ``return_value``.
    return mock.return_value if repr(type(result)).endswith("._SentinelObject'>") else result


async def _uncounted_async(mock: Any, function: Callable[[], Any]) -> Any:
    result = function()
    result = await result if inspect.iscoroutine(result) else result
    return _uncounted(mock, lambda: result)


# -- functions and classes of the test suite ------------------------------------------------------


def _observed(function: Any, name: str) -> Any:
    """Return a wrapper that passes each call of a fake through ``mock_effects.begin``."""

    def begin(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        signature = functools.partial(inspect.signature, function)
        arguments = functools.partial(mock_effects.arguments_of, signature, args, kwargs)
        return mock_effects.begin(name, arguments, is_fixed=False)

    def plain(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if (begun := begin(args, kwargs)) is None:
            return function(*args, **kwargs)
        calls = getattr(function, "calls", None)  # such as pretend.call_recorder
        call, recording = begun
        if call.earlier is None or type(calls) is not list:
            return call.make(recording, lambda: function(*args, **kwargs))
        count = len(calls)  # the test's assertions must not see the repeated call
        try:
            return call.make(recording, lambda: function(*args, **kwargs))
        finally:
            del calls[count:]

    async def awaited(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if (begun := begin(args, kwargs)) is None:
            return await function(*args, **kwargs)
        call, recording = begun
        return await call.make_async(recording, lambda: function(*args, **kwargs))

    wrapper: Any = awaited if inspect.iscoroutinefunction(function) else plain
    if not isinstance(function, FunctionType):  # in a class, it must not become a method
        wrapper = functools.partial(wrapper)
    functools.update_wrapper(wrapper, function)
    wrapper.flowactor_stand_in = True
    return wrapper


def _wrapped(value: Any, name: str) -> Any:
    """Return an observed version of a function of the tests, or of a method such as
    ``sent.append``. Any other value is returned as it is, and so is one that is already observed.
    """
    if type(value) in (staticmethod, classmethod):
        inner = _wrapped(value.__func__, name)
        return value if inner is value.__func__ else type(value)(inner)
    is_recorder = type(value) is BuiltinMethodType and value.__qualname__ == "list.append"
    is_fake = is_recorder or is_test_file(_file_of(value))
    if not is_fake or _is_special(name.rpartition(".")[2]) or hasattr(value, "flowactor_stand_in"):
        return value
    return _observed(value, name)


def _replace(owner: Any, name: str, value: Any, prefix: str = "") -> bool:
    """If ``value`` is a fake, set the attribute to its observed version and return True.

    The attributes of flowactor's own objects, such as the function of a step, are left alone.
    """
    is_flowactors = type(owner).__module__.startswith("flowactor.")
    if is_flowactors or (wrapper := _wrapped(value, prefix + name)) is value:
        return False
    setattr(owner, name, wrapper)
    return True


def _file_of_module(module: Any) -> str:
    """Return the module's file, or ``"<>"``, without triggering a lazy module's import."""
    return str(getattr(module, "__dict__", {}).get("__file__") or "<>")


def _wrap_class(cls: type) -> bool:
    """Wrap the methods that the class has from the test suite. True if there were new ones."""
    if _SEEN_CLASSES.get(id(cls)) is cls:
        return False
    _SEEN_CLASSES[id(cls)] = cls  # a metaclass may have made it unhashable
    if any(name in vars(base) for base in cls.__mro__ for name in _NOT_FAKES):
        return False
    has_wrapped = False
    for base in cls.__mro__[:-1]:  # all but ``object``
        module = sys.modules.get(str(vars(base).get("__module__")))
        if module is not None and not is_test_file(_file_of_module(module)):
            continue
        for name, value in list(vars(base).items()):
            is_method = type(value) in (FunctionType, staticmethod, classmethod)
            # "__e" and "__a" stand for the methods of sync and async context managers.
            if is_method and not name.startswith(("test", "setup", "teardown", "__e", "__a")):
                # Name it like a call on an instance: ``fakeMailer.send``.
                prefix = f"{base.__name__[:1].lower()}{base.__name__[1:]}."
                has_wrapped |= _replace(base, name, value, prefix)
    return has_wrapped


def find_fake_classes() -> bool:
    """Wrap the classes of the test modules that are new, and those that tests have defined in
    functions. True if there were any.
    """
    classes: list[Any] = []
    if len(sys.modules) != len(_SEEN_MODULES):
        for name in sys.modules.keys() - _SEEN_MODULES:
            if is_test_file(_file_of_module(module := sys.modules.get(name))):
                classes += (each for each in vars(module).values() if issubclass(type(each), type))
        _SEEN_MODULES.clear()
        _SEEN_MODULES.update(sys.modules)
    # Subclasses are listed in the order of their creation, so the new ones are at the end.
    classes += takewhile(lambda x: id(x) not in _SEEN_CLASSES, reversed(object.__subclasses__()))
    # Use a list, because ``any`` would stop a generator before all classes are wrapped.
    were_wrapped = [_wrap_class(cls) for cls in classes]
    return any(were_wrapped)


def _is_registry(value: Any) -> bool:
    """Return True for a small dict that may hold fakes, unless it is the globals of a module."""
    return type(value) is dict and len(value) <= _REGISTRY_SIZE_MAX and "__name__" not in value


def find_fakes(values: Iterable[Any], depth: int = _SEARCH_DEPTH) -> None:
    """Wrap the fakes that these objects are or hold, as in ``SimpleNamespace(send=f)``.

    Attributes are followed for ``depth`` levels. The app's modules are searched, but test modules
    are not, because their functions are helpers of the tests.
    """
    if not depth:
        return
    for value in values:
        kind = type(value)
        if issubclass(kind, ModuleType):
            file = _file_of_module(value)
            if not is_users_file(file) or is_test_file(file):
                continue
        elif issubclass(kind, type):
            _wrap_class(value)
            continue
        elif str(kind.__module__).startswith(_OPAQUE) and not _is_registry(value):
            continue
        _wrap_class(kind)
        with suppress(AttributeError):
            # Ordinary attribute access could make a lazy proxy load its target.
            fields = value if kind is dict else object.__getattribute__(value, "__dict__")
            for name, item in list(fields.items()):
                if (wrapper := _wrapped(item, str(name))) is not item:
                    fields[name] = wrapper
            find_fakes(list(fields.values()), depth - 1)


def as_argument(value: Any) -> Any:
    """The value that a step gets for an argument of a direct call."""
    find_fakes([value])
    return _wrapped(value, "callback")


def _patching(enter: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the start of a ``mock.patch``, to observe the fakes that it installs."""

    def entered(patch: Any) -> Any:
        result = enter(patch)
        _replace(patch.target, patch.attribute, patch.new)
        find_fakes([patch.new])
        return result

    return entered


def _monkeypatching(set_attribute: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap pytest's ``monkeypatch.setattr``, to observe the fakes that it installs."""

    def patched(monkeypatch: Any, /, *args: Any, **kwargs: Any) -> None:
        __tracebackhide__ = True
        set_attribute(monkeypatch, *args, **kwargs)
        owner, name, _ = monkeypatch._setattr[-1]  # noqa: SLF001  # it has resolved the target
        value = inspect.getattr_static(owner, name, None)
        _replace(owner, name, value)
        find_fakes([value])

    return patched


def install() -> None:
    """Register the patches."""
    for module in ("unittest.mock", "mock.mock"):
        replace(f"{module}:CallableMixin.__call__", _calling_mock)
        replace(f"{module}:_patch.__enter__", _patching)
    replace("_pytest.monkeypatch:MonkeyPatch.setattr", _monkeypatching)
    # A broker in memory is a fake too.
    replace("celery.app.base:Celery.send_task", functools.partial(_observed, name="send_task"))
    for package in ("django.tasks", "django_tasks"):
        target = f"{package}.backends.dummy:DummyBackend.enqueue"
        replace(target, functools.partial(_observed, name="task.enqueue"))
