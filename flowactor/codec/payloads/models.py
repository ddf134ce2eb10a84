"""Stores and restores Pydantic models, and validates input for them.

A stored model has four *parts*: its fields, the names of the fields that were set explicitly, its
extra fields, and its private attributes. ``model_parts`` takes a model apart, and
``model_from_parts`` puts it together without validation. Otherwise a validator that hashes a
password, for example, would hash it again at every replay.

JSON or a dict from a caller has never been validated, so ``model_from_input`` passes it to
Pydantic.

**Levels.** Two changes to decoding and one to encoding depend on the run's level:

- ``FAITHFUL_VALUES`` (6): a model with ``use_enum_values`` gets its plain values back.
- ``DESCRIBED_VALUES`` (7): a model that lacks a field is refused when it is written.
- ``UNCONVERTED_VALUES`` (10): the default of a new field follows ``validate_default``.

Decoding passes ``LEVEL``, the newest level. Encoding passes ``CALL.level``, because a step may
write its result for an old run. That attribute is lowered only for levels below 7, so outside
workflow code it cannot tell the later levels apart. Gate any change that a run could observe on a
new level.

The order of the parts is a stored format, and the decoder recognizes a model by their number.
``shortcuts.writers``, ``readers`` and ``copies`` handle the same parts without this module, so
change them together (``tests/codec/shortcuts``). ``CALL.work`` and the ``check_*`` functions limit
a caller's input, and do nothing for recorded values.
"""

import copy
import enum
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from cbor2 import CBORTag

from flowactor.codec.changes.classes import with_current_names
from flowactor.codec.json.numbers import with_plain_floats
from flowactor.codec.json.untyped import without_types
from flowactor.codec.payloads import bounded_models
from flowactor.codec.payloads.context import CALL, level_in_effect
from flowactor.codec.payloads.forms import (
    ARRAYS,
    NO_FIRST_FORM,
    UNDECLARED,
    Stored,
    annotated,
    is_annotated,
    reordered,
)
from flowactor.codec.payloads.guard import (
    OBJECT_HOOKS,
    check_methods,
    check_model_input,
    check_validation,
)
from flowactor.codec.payloads.input_work import FAILED_ATTEMPT, MODEL_FIELDS
from flowactor.codec.payloads.types import BUILTIN, TypeMismatch, inside, type_name
from flowactor.levels import DESCRIBED_VALUES, FAITHFUL_VALUES, UNCONVERTED_VALUES
from flowactor.limits import LEVEL

Hook = Callable[[Any], Callable[[Any], Any]]
"""Takes a type hint, and returns the function that encodes or decodes values of that type."""

_ERRORS_MAX: Final = 20_000
"""Pydantic can only list all of its errors, and each takes a kilobyte."""
_ERROR_UNITS: Final = 10
"""The work that each validation error of a caller's input is charged (see ``input_work``)."""
_SET: Final = "__pydantic_fields_set__"
_EXTRA: Final = "__pydantic_extra__"
_PRIVATE: Final = "__pydantic_private__"


def declared_fields(cls: Any) -> dict[str, Any]:
    """The fields of a model by name.

    Raises:
        TypeMismatch: it is of Pydantic 1, or a type that it names does not exist.
    """
    if not hasattr(cls, "__pydantic_complete__"):
        raise TypeMismatch(
            f"{type_name(cls)} is a model of Pydantic 1, which cannot be stored: use Pydantic 2",
            unencodable=True,
        )
    if not cls.__pydantic_complete__:
        try:
            cls.model_rebuild()
        except Exception as error:
            raise TypeMismatch(f"{type_name(cls)}: {error}", unencodable=True) from error
    fields: dict[str, Any] = cls.model_fields
    return fields


def model_fields(model: Any) -> Iterator[tuple[str, Any, Any]]:
    """Name, value and type of everything that a model contains."""
    declared = declared_fields(type(model))
    for name, value in model.__dict__.items():
        if name in declared:
            yield name, value, declared[name].annotation
    for parts in (getattr(model, _EXTRA, None), getattr(model, _PRIVATE, None)):
        for name, value in (parts or {}).items():
            yield name, value, Any


def model_parts(model: Any, to_wire: Hook) -> list[Any]:
    """The fields, the names of those that were given, extra fields, and private attributes."""
    declared = declared_fields(type(model))
    any_to_wire = to_wire(Any)
    missing = [name for name in declared if name not in model.__dict__]
    if missing and level_in_effect(CALL.level) >= DESCRIBED_VALUES:
        raise TypeMismatch(
            f"this {type_name(type(model))} has no value for its field {missing[0]!r}, so it could"
            " not be read back: pass every required field to model_construct()",
            unencodable=True,
        )

    def encode(value: Any, annotation: Any) -> Any:
        try:
            return to_wire(annotation)(value)
        except TypeMismatch:  # for example a default, which Pydantic does not validate
            return annotated(UNDECLARED, NO_FIRST_FORM, any_to_wire(value))

    return [
        {name: encode(x, declared[name].annotation) for name, x in _fields_of(model, declared)},
        sorted(getattr(model, _SET)),
        any_to_wire(getattr(model, _EXTRA, None)),
        any_to_wire(getattr(model, _PRIVATE, None)),
    ]


def _fields_of(model: Any, declared: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    return ((name, value) for name, value in model.__dict__.items() if name in declared)


def model_from_parts(cls: Any, parts: Any, from_wire: Hook) -> Any:
    """Rebuild the model that ``model_parts`` took apart. Fields that it lacks get their defaults;
    those that its class has lost are dropped.

    Raises:
        TypeMismatch: a required field is missing, or a value does not match its type.
    """
    # ``plain`` has the wire forms of the fields.
    plain, given, extra, private = parts
    declared = declared_fields(cls)
    any_from_wire = from_wire(Any)
    values: dict[str, Any] = {}
    for name, field in declared.items():
        if name not in plain:
            continue
        try:
            if is_annotated(plain[name]) and plain[name].value[0] == UNDECLARED:
                _, _, untyped = plain[name].value
                values[name] = any_from_wire(untyped)
            else:
                values[name] = from_wire(field.annotation)(plain[name])
                if uses_enum_values(cls):
                    values[name] = with_enum_values(values[name], plain[name])
        except Exception as error:  # noqa: BLE001  # runs users' code
            raise inside(f".{name}", error) from None
    extra, private = any_from_wire(extra), any_from_wire(private)
    if not all(part is None or type(part) is dict for part in (extra, private)):
        raise TypeMismatch(f"the attributes of {type_name(cls)} are malformed")
    if extra is None and cls.model_config.get("extra") == "allow":
        extra = {}
    check_methods(cls, "__new__", *OBJECT_HOOKS)
    if (
        values.keys() != declared.keys()
        or cls.__private_attributes__.keys() - (private or {}).keys()
    ):
        # The class has gained fields since the value was stored. Let Pydantic supply their
        # defaults.
        check_validation(cls)
        if CALL.work:
            CALL.work.count_fields(MODEL_FIELDS + len(declared))
        newest = cls.model_construct(**values)
        missing = [name for name in declared if not hasattr(newest, name)]
        if missing:
            raise TypeMismatch(f"the field {missing[0]!r} is missing")
        values = {x: values[x] if x in values else _default_in(newest, x) for x in declared}
        private = {**(getattr(newest, _PRIVATE, None) or {}), **(private or {})} or None
    made = cls.__new__(cls)
    object.__setattr__(made, "__dict__", values)
    object.__setattr__(made, _SET, set(given) & (values.keys() | (extra or {}).keys()))
    # A root model has None for these two as class attributes, and normally does not set them.
    if not cls.__pydantic_root_model__:
        object.__setattr__(made, _EXTRA, extra)
    if private is not None or not cls.__pydantic_root_model__:
        object.__setattr__(made, _PRIVATE, private)
    return made


def _default_in(model: Any, name: str) -> Any:
    """The value for a new field. ``model_construct`` has ignored ``validate_default``."""
    cls = type(model)
    default = model.__dict__[name]
    validates = cls.model_fields[name].validate_default
    if validates is None:
        validates = cls.model_config.get("validate_default")
    if not validates or level_in_effect(LEVEL) < UNCONVERTED_VALUES:
        return default
    scratch = copy.deepcopy(model)  # the validators of the whole model may change other fields
    try:
        cls.__pydantic_validator__.validate_assignment(scratch, name, default)
    except ValueError as error:
        raise TypeMismatch(
            f"the default of the new field {name!r} cannot be validated for a stored value: give"
            f" the field its final default and validate_default=False ({error})"
        ) from error
    return scratch.__dict__[name]


def uses_enum_values(cls: Any) -> bool:
    """True for a model whose fields hold plain values where their hints name enums."""
    return bool(cls.model_config.get("use_enum_values"))


def with_enum_values(value: Any, plain: Any) -> Any:
    """Correct a field of a model that ``uses_enum_values``, which was decoded from ``plain``.

    A member of an enum that extends a builtin type is stored with its class name. If there is no
    name, the field held a plain value, and decoding has turned that value into a member.
    """
    kind = type(value)
    # If classes have changed, the wire form is wrapped together with its earlier type.
    if type(plain) is Stored:
        plain = plain.plain
    if isinstance(value, enum.Enum):
        was_plain = type(plain) in BUILTIN and isinstance(value, type(plain))
        return value.value if was_plain and level_in_effect(LEVEL) >= FAITHFUL_VALUES else value
    if kind in ARRAYS and isinstance(plain, ARRAYS):
        return kind(map(with_enum_values, value, plain))
    if kind in (set, frozenset) and isinstance(plain, ARRAYS):
        stored = {item: item for item in plain if type(item) in BUILTIN}
        return kind(with_enum_values(item, stored.get(item)) for item in value)
    match plain:
        # A dict is stored with sorted keys (``first``) and their original ``order``. Restore that
        # order, so that its entries line up with the entries of ``value``.
        case CBORTag(value=["dict", first, {"order": order}]):
            plain = reordered(first, order)
    if kind is dict and isinstance(plain, Mapping) and len(plain) == len(value):
        keys = map(with_enum_values, value, plain)
        return dict(zip(keys, map(with_enum_values, value.values(), plain.values()), strict=True))
    return value


def with_decoded_fields(
    cls: Any, plain: Any, is_chosen: Callable[[Any], bool], from_wire: Hook
) -> Any:
    """Prepare the wire form of JSON for ``model_from_input``. Fields whose type ``is_chosen`` are
    decoded first, because Pydantic would not know how.
    """
    declared = declared_fields(cls)
    if isinstance(plain, CBORTag) and not cls.__pydantic_root_model__:
        plain = plain.value[1]  # drop the type name
    if cls.__pydantic_root_model__ and is_chosen(hint := declared["root"].annotation):
        match plain:
            case CBORTag(value=[_, {"root": root}]) | {"root": root}:  # as it is shown
                return from_wire(hint)(root)
        return from_wire(hint)(plain)
    result = without_types(plain)
    if not isinstance(plain, dict):
        return result
    for name, field in declared.items():
        names = (name, field.alias, field.validation_alias)
        given = {key for key in names if isinstance(key, str) and key in plain}
        if not given or not is_chosen(field.annotation):
            continue
        for key in sorted(given):
            try:
                result[key] = from_wire(field.annotation)(plain[key])
            except Exception as error:  # noqa: BLE001  # runs users' code
                raise inside(f".{key}", error) from None
    return result


def model_from_input(cls: Any, value: Any) -> Any:
    """Validate JSON, or the arguments of a caller that does not have the model.

    Raises:
        TypeMismatch: with the path of the first field that is invalid.
    """
    if not getattr(cls, "__pydantic_complete__", False):
        declared_fields(cls)  # resolves its forward references, or raises
    if cls.__pydantic_root_model__ and isinstance(value, dict) and set(value) == {"root"}:
        value = value["root"]  # as it is shown
    # Apply declared renames. Pydantic would ignore a field that is sent under its old name.
    value = with_current_names(value, cls)
    check_model_input(cls, value)
    try:
        return with_plain_floats(bounded_models.validate(cls, value, CALL.work))
    except Exception as error:
        # Only a ``ValidationError`` has these methods. For other errors, the results are 0 and [].
        if CALL.work:
            count = getattr(error, "error_count", int)()
            if count > _ERRORS_MAX:
                text = f"{type_name(cls)} has {count} invalid or unknown fields"
                raise TypeMismatch(text) from None
            # A failed validation is charged like three failed tries of a union's member, plus its
            # errors. That limits input which makes a union try many models.
            CALL.work.spend(3 * FAILED_ATTEMPT + _ERROR_UNITS * count)
        details: list[Any] = getattr(error, "errors", list)()
        if not details:
            raise TypeMismatch(str(error)) from error
        found = (TypeMismatch(each["msg"], _path_of(each["loc"])) for each in details)
        first = next(found)
        raise TypeMismatch(first.text, first.path, others=found) from error


def _path_of(location: tuple[int | str, ...]) -> str:
    return "".join(f"[{x}]" if isinstance(x, int) else f".{x}" for x in location)
