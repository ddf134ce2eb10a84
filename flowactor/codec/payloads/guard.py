"""Keeps a value from a caller from running arbitrary code on a node, or exhausting its memory.

A value without a type hint names its own class. A caller could therefore name any dataclass that
the node has imported, such as a helper whose ``__post_init__`` deletes files. So only the code of
declared classes may run.

A node decodes such a value once before it accepts it, inside ``from_caller``. Before each action
that could run code of an undeclared class, or expand a few bytes to many objects, the decoder calls
a function of this module, which refuses the value. Outside ``from_caller`` these functions do
nothing, so recorded values are read as they were when they were written. The one exception is that
``check_hashing`` also counts keys inside ``with_work_limit``, which sets only the budget
``CALL.work``.

The decoder refuses to run a constructor, validator, default factory, property, ``__hash__`` or
``_missing_`` of an undeclared class, and to look up a name through a property or a lazy import. A
refusal counts even if another member of a union would fit, because the run would try the first
member. Clients send an object of an undeclared class in the annotated form, which is rebuilt
without its constructor.

The arguments of starts, signals and updates are exempt. They need the operator role, and an
operator can run constructors through a variable or an imported history anyway. Queries are never
exempt, and neither are promises, which anyone with a token may resolve.

**Why.** A value without a type hint names its own class, so anyone allowed to send a query could
run the constructor of any imported dataclass. Refusing all undeclared classes would break programs
without type hints. Trusting the app's modules would expose helpers with side effects, and building
objects from JSON without their constructor would silently skip validation.

**Costs.** For queries and promises, you must declare classes with constructors or validators that
arrive as JSON, and objects that need their own code, such as set elements whose ``__hash__`` calls
a method. For older clients, also declare classes with attrs validators or with attributes that are
not fields.

An operator can bypass the rule through an imported history or a cluster variable, which count as
recorded values. Released versions stored objects that only their constructor can rebuild, and a
forged value is indistinguishable from these.

**When you change the decoders,** put a check before every new call into a class. A missing check
raises no error, so add a case to ``tests/codec/payloads/test_undeclared_classes.py``.
"""

import collections
import dataclasses
import decimal
import fractions
import functools
import ipaddress
import re
import sys
import types
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple

import attrs

from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.declared_classes import classes_in, is_declared, was_sent
from flowactor.codec.payloads.fields import layout_of
from flowactor.codec.payloads.input_work import InputWork, WorkExceeded
from flowactor.codec.payloads.key_methods import only_reads_fields
from flowactor.codec.payloads.types import BUILTIN, TypeMismatch, is_fielded, is_model, type_name
from flowactor.limits import EXPANDED_ELEMENTS_MAX, EXPONENT_MAX, NUMBER_BITS_MAX

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

OBJECT_HOOKS: Final = ("__del__", "__getattribute__")
"""Methods that run for any object, however it was made."""
_READING: Final = ("__getattr__", "__bool__")
"""Methods that may run when an object is encoded."""
_LIBRARIES: Final = frozenset(
    {"abc", "attr", "builtins", "collections", "dataclasses", "enum", "pydantic", "pydantic_core"}
    | {"fractions", "ipaddress", "pathlib", "typing", "typing_extensions", "uuid"}
)
"""Packages that implement value classes. Their methods are not code of the class."""
_LAZY: Final = (range, ipaddress.IPv4Network, ipaddress.IPv6Network)
"""Small objects that can yield an enormous number of elements when they are iterated."""
_SMALL: Final = frozenset({str, bytes, float, bool, types.NoneType})
_COLLECTIONS: Final = (list, tuple, set, frozenset, collections.deque)
_EXPONENT: Final = re.compile(r"\s*[-+]?[\d_.]+[eE][-+]?([\d_]+)\s*")


_IS_OPERATOR: Final = ContextVar("caller is an operator", default=False)
_REFUSES_ALL_CODE: Final = ContextVar("no code of any class may run", default=False)


@contextmanager
def caller_role(*, is_operator: bool) -> Iterator[None]:
    """Say who has sent the values that this block checks. An operator's values may run the code of
    undeclared classes, as they can in a cluster variable. The limits on sizes apply to everyone.
    """
    token = _IS_OPERATOR.set(is_operator)
    try:
        yield
    finally:
        _IS_OPERATOR.reset(token)


@contextmanager
def refusing_all_code() -> Iterator[None]:
    """Let ``from_caller`` also refuse the code of declared classes and of converters, whoever has
    sent the value. This is for checks that are optional, and must not take long.
    """
    token = _REFUSES_ALL_CODE.set(True)
    try:
        yield
    finally:
        _REFUSES_ALL_CODE.reset(token)


def from_caller(source: str, decode: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """Call ``decode`` with the checks of this module. ``source`` is ``"cbor"`` or ``"json"``.

    Raises:
        TypeMismatch: a check has failed, or ``decode`` has raised it.
    """
    call = CALL
    before = call.source, call.refusal, call.elements
    call.source = source
    call.refusal = ""
    # ``check_expansion`` adds up the lengths of this value's ranges and networks here.
    call.elements = 0
    try:
        value = with_work_limit(decode, *args)
        if call.refusal:  # a union or a validator has caught the error of ``refuse``
            raise TypeMismatch(call.refusal)  # noqa: TRY301
    except TypeMismatch as error:
        if call.refusal and call.refusal != error.text:
            raise TypeMismatch(call.refusal, error.path) from None
        raise
    finally:
        call.source, call.refusal, call.elements = before
    return value


def with_work_limit(decode: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """Call ``decode`` with the limits of ``input_work`` for a value that is among ``args``.

    Raises:
        TypeMismatch: a limit was exceeded.
    """
    call = CALL
    if call.work:
        return decode(*args)
    call.work = InputWork(args)
    try:
        return decode(*args)
    except WorkExceeded as error:
        raise TypeMismatch(str(error)) from None
    finally:
        call.work = None


def refuse(text: str) -> NoReturn:
    """Refuse the value that ``from_caller`` decodes, even if the error is caught."""
    CALL.refusal = CALL.refusal or text
    raise TypeMismatch(text)


# -- code of undeclared classes -------------------------------------------------------------------


def _permit(cls: type, code: str | None) -> None:
    """Refuse the value if code of ``cls`` would run, and the program never declared the class.

    ``code`` names that code for the error message, such as ``"__post_init__"``. It is None if no
    code would run. The functions below that look for code return such a name, or None.
    """
    if code is None:
        return
    if _REFUSES_ALL_CODE.get():
        refuse(f"reading this {type_name(cls)} would run its {code}")
    if _IS_OPERATOR.get():
        return
    # ``was_sent``: a client in this process has encoded the class, so the program uses it as a
    # value.
    if is_declared(cls) or (CALL.source == "cbor" and was_sent(cls)):
        return
    refuse(
        f"reading this {type_name(cls)} would run its {code}, but the app does not declare the"
        " class: name it in a type hint of a workflow, handler or step, or list it in"
        " fa.App(values=[...])"
    )


def check_converter(cls: type) -> None:
    """Call this before the converter of ``cls`` decodes a value. A converter declares its class."""
    if CALL.source and _REFUSES_ALL_CODE.get():
        _permit(cls, "converter")


def check_methods(cls: type, *names: str) -> None:
    """Call this before these methods of ``cls`` may run."""
    if CALL.source:
        _permit(cls, _own_method(cls, names))


def check_attributes(cls: type, names: Iterable[Any]) -> None:
    """Call this before these attributes are set, which may be properties."""
    if CALL.source:
        _permit(cls, _own_descriptor(cls, names))


def check_constructor(cls: type, given: Collection[str]) -> None:
    """Call this before an attrs class or a dataclass is called with the ``given`` fields."""
    if CALL.source:
        _permit(cls, constructor_code(cls) or _default_factory(cls, given))
        if CALL.source == "json":  # the object is encoded afterwards
            _permit(cls, _own_method(cls, _READING))


def needs_check(cls: type) -> bool:
    """False if ``check_constructor`` would accept any object of this class."""
    return bool(constructor_code(cls) or _default_factory(cls, ()) or _own_method(cls, _READING))


def check_rebuild(cls: type, given: Collection[str]) -> None:
    """Call this before such an object is made of the ``given`` fields without its constructor."""
    if not CALL.source:
        return
    fields = layout_of(cls).fields
    if any(not (x.is_parameter or x.default or x.name in given) for x in fields):
        check_constructor(cls, given)  # it has to compute that field
    check_methods(cls, "__new__", *OBJECT_HOOKS)
    check_attributes(cls, (field.name for field in fields))
    _permit(cls, _default_factory(cls, given))


def check_validation(cls: Any) -> None:
    """Call this before Pydantic validates a model, or fills in its defaults."""
    if CALL.source and (_REFUSES_ALL_CODE.get() or not is_declared(cls)):
        _permit(cls, _model_code(cls))


def check_hashing(value: T, *also: str) -> T:
    """Return ``value``, which is about to be hashed and compared, as keys are. ``also`` names
    other methods that will be called for it and its parts.
    """
    if type(value) is not str and (work := CALL.work):
        _check_key_code(value, *also)
        # With ``also``, this is a second check of a value that has been counted already.
        if not also:
            with suppress(TypeError):  # whoever hashes it reports that
                work.count_key(value)
    return value


def _check_key_code(value: Any, *also: str) -> None:
    """Refuse a key if hashing or comparing it, or any of its parts, would run undeclared code."""
    cls: Any = type(value)
    if cls in BUILTIN or not CALL.source:
        return
    _permit(cls, _key_code(cls) or _own_method(cls, also))
    parts: Iterable[Any] = ()
    if is_fielded(cls):
        if attrs.has(cls) and any(field.eq_key for field in attrs.fields(cls)):
            _permit(cls, "comparison")
        parts = [getattr(value, name, None) for name in layout_of(cls).names]
    elif is_model(cls):
        parts = vars(value).values()
    elif isinstance(value, (dict, *_COLLECTIONS)):
        parts = _items_of(value)
    for part in parts:
        _check_key_code(part, *also)


@functools.cache
def _key_code(cls: Any) -> str | None:
    """Return ``"__hash__"`` or ``"__eq__"`` if the class's author wrote that method, unless it only
    hashes or compares fields.
    """
    metaclass: type = type(cls)
    for name in ("__hash__", "__eq__"):
        if not _own_method(cls, (name,)):
            continue
        owner = next(base for base in cls.__mro__ if name in vars(base))
        fields = _field_names(owner) & _field_names(cls)
        if _own_descriptor(cls, fields):
            return name  # even reading a field runs code
        if _own_method(metaclass, ("__instancecheck__", "__subclasscheck__", "__eq__")):
            return name  # even a type check runs code
        if not fields or not only_reads_fields(vars(owner)[name], owner, fields):
            return name
    return None


def _field_names(cls: Any) -> frozenset[str]:
    if is_fielded(cls):
        return layout_of(cls).names
    return frozenset(cls.model_fields if is_model(cls) else ())


@functools.cache
def constructor_code(cls: type) -> str | None:
    """The code of its own that runs when an attrs class or a dataclass is called, if any."""
    hooks = ("__post_init__", "__attrs_post_init__", "__attrs_pre_init__", "__init__", "__new__")
    if found := _own_method(cls, (*hooks, "__setattr__", *OBJECT_HOOKS)):
        return found
    if layout_of(cls).has_initializer or _own_method(type(cls), ("__call__",)):
        return "constructor"
    if attrs.has(cls) and any(field.validator or field.converter for field in attrs.fields(cls)):
        return "validators and converters"
    return _own_descriptor(cls, layout_of(cls).names)


@functools.cache
def _own_method(cls: type, names: tuple[str, ...]) -> str | None:
    """The first of these methods that the author of the class, or of a base, has written."""
    for name in names:
        getattr(cls, name, None)  # a class of ``lazy_classes`` generates its methods now
        owner = next((base for base in cls.__mro__ if name in vars(base)), None)
        if owner is not None and _is_own(vars(owner)[name], owner):
            return name
    return None


def _is_own(method: Any, owner: type) -> bool:
    """True if the author of the class wrote this method, so that it is neither generated nor
    inherited from one of the trusted libraries.
    """
    function = getattr(method, "__func__", method)
    if function is None:  # ``__hash__ = None``
        return False
    if not isinstance(function, types.FunctionType):  # written in C
        package = owner.__module__.partition(".")[0]
        return package not in _LIBRARIES and package not in sys.stdlib_module_names
    code = function.__code__
    if code.co_filename.startswith("<attrs generated") or "__create_fn__" in code.co_qualname:
        return False
    return (function.__module__ or "").partition(".")[0] not in _LIBRARIES


def _own_descriptor(cls: type, names: Iterable[Any]) -> str | None:
    """Describe the first of these attributes that runs code when it is set, if any."""
    for name in names:
        for base in cls.__mro__:
            kind = type(vars(base).get(name))
            is_slot = kind in (types.MemberDescriptorType, types.GetSetDescriptorType)
            if hasattr(kind, "__set__") and not is_slot:
                return f"property {name}"
    return None


def _default_factory(cls: Any, given: Collection[str]) -> str | None:
    """Describe the first custom default factory that would run for a field that is not
    ``given``.
    """
    factories: dict[str, Any]
    if attrs.has(cls):
        factories = {x.name: getattr(x.default, "factory", None) for x in attrs.fields(cls)}
    else:
        factories = {x.name: x.default_factory for x in dataclasses.fields(cls)}
    for name, factory in factories.items():
        if name not in given and callable(factory) and not _is_builtin_type(factory):
            return f"default factory of {name}"
    return None


def may_vary(factory: Any) -> bool:
    """True for a default factory that may return different values, unlike ``list``."""
    return factory is not None and not _is_builtin_type(factory)


def _is_builtin_type(factory: Any) -> bool:
    return type(factory) is type and factory.__module__ in ("builtins", "collections")


@functools.cache
def _model_code(model: type) -> str | None:
    """The code that Pydantic calls for a model, also for the classes of its fields."""
    for node in schema_nodes(getattr(model, "__pydantic_core_schema__", None), set()):
        if node.get("custom_init"):
            return "__init__"
        factory = node.get("default_factory")
        if factory is not None and not _is_builtin_type(factory):
            return "default factories"
        for function in (node.get("function"), node.get("discriminator")):
            package = (getattr(function, "__module__", None) or "").partition(".")[0]
            if callable(function) and package not in ("pydantic", "pydantic_core"):
                return "validators"
        if isinstance(cls := node.get("cls"), type) and (found := _class_code(cls)):
            return found
    return None


def _class_code(cls: Any) -> str | None:
    """Name the code that Pydantic would run for one class in a schema, if there is any."""
    if not is_model(cls):
        return constructor_code(cls) if is_fielded(cls) else _own_method(cls, ("_missing_",))
    if any(each.default_factory for each in cls.__private_attributes__.values()):
        return "default factories"
    if hasattr(cls.model_post_init, "__wrapped__"):  # Pydantic has wrapped the user's method
        return "model_post_init"
    hooks = ("model_post_init", "model_validate", "model_construct", "__new__", "__hash__")
    return _own_method(cls, (*hooks, "__getattr__", *OBJECT_HOOKS))


def schema_nodes(schema: Any, seen: set[int]) -> Iterator[dict[str, Any]]:
    """The parts of a Pydantic core schema that are used for validation."""
    if id(schema) in seen:
        return
    seen.add(id(schema))
    if isinstance(schema, dict):
        if isinstance(schema.get("type"), str):  # otherwise its keys are the names of fields
            yield schema
            schema = {k: x for k, x in schema.items() if k not in ("serialization", "metadata")}
        for part in schema.values():
            yield from schema_nodes(part, seen)
    elif isinstance(schema, list | tuple):
        for part in schema:
            yield from schema_nodes(part, seen)


# -- small values that stand for large ones -------------------------------------------------------


def check_expansion(value: T) -> T:
    """Return ``value``, whose parts are about to be converted to lists or integers."""
    if not CALL.source:
        return value
    for part in _leaves(value, _SMALL):
        if isinstance(part, _LAZY):
            CALL.elements += _length(part)
            if CALL.elements > EXPANDED_ELEMENTS_MAX:
                refuse(
                    f"ranges and networks in this place may have {EXPANDED_ELEMENTS_MAX} elements"
                    " in total: pass a list, or a network as a string"
                )
        elif isinstance(part, decimal.Decimal) and abs(part.adjusted()) > EXPONENT_MAX:
            refuse(f"a Decimal in this place may have an exponent of at most {EXPONENT_MAX}")
        elif type(part) is int and part.bit_length() > NUMBER_BITS_MAX:
            refuse(f"an integer in this place may have at most {NUMBER_BITS_MAX} bits")
    return value


def check_model_input(cls: type, value: Any) -> None:
    """Call this before Pydantic validates ``value``. It turns any iterable into a list, and reads
    ``"1e999999999"`` as a fraction.
    """
    if CALL.source:
        check_validation(cls)
        check_expansion(value)
        if _has_fractions(cls) and any(map(has_large_exponent, _leaves(value))):
            refuse(f"a number may have an exponent of at most {EXPONENT_MAX}")


def has_large_exponent(text: Any) -> bool:
    """True for a string such as ``"1e999999999"``, whose exact value would fill the memory."""
    match = _EXPONENT.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        return False
    digits = match[1].replace("_", "")
    return float(digits or 0) > EXPONENT_MAX  # ``int`` would refuse thousands of digits


@functools.cache
def _has_fractions(cls: type) -> bool:
    return fractions.Fraction in classes_in(cls)


def _length(lazy: Any) -> int:
    if isinstance(lazy, range):
        return len(lazy[: EXPANDED_ELEMENTS_MAX + 1])  # ``len`` overflows for a huge range
    count: int = lazy.num_addresses
    return count


def _leaves(value: Any, ignored: Collection[object] = ()) -> Iterator[Any]:
    """The parts of a value that are not collections, and not of the ``ignored`` types."""
    waiting = [value]
    while waiting:
        item = waiting.pop()
        if type(item) is int or not isinstance(item, (dict, *_COLLECTIONS)):
            yield item
            continue
        items = _items_of(item)
        kinds = set(map(type, items))
        if kinds == {int}:  # only the extremes matter to the callers
            waiting += (min(items), max(items))
        elif not kinds.issubset(ignored):
            waiting += [each for each in items if type(each) not in ignored]


def _items_of(collection: Any) -> Collection[Any]:
    """The elements, or the keys and values. Calls no method of a subclass."""
    if type(collection) is list:
        return collection
    if isinstance(collection, dict):
        return (*dict.keys(collection), *dict.values(collection))
    base: Any = next(base for base in _COLLECTIONS if isinstance(collection, base))
    return tuple(base.__iter__(collection))
