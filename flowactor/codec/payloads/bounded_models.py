"""Validates a caller's input with Pydantic, within the limits of ``input_work``.

Pydantic keeps an error for every invalid item, which takes hundreds of times the item's memory. It
also tries every member of a union, so a recursive union takes exponential time. Input for which
that matters is validated with a copy of the model's schema. In the copy, collections stop at their
first invalid item, and the work is counted.
"""

import functools
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.guard import may_vary, schema_nodes
from flowactor.codec.payloads.input_work import FAILED_ATTEMPT, MODEL_FIELDS, InputWork, size_of

_LARGE_ITEMS: Final = 10_000
"""Smaller input gets all of its errors, which a form shows next to its fields."""
_HUGE_ITEMS: Final = 100_000
"""From this size on, input must fit the schema before a model's own code may validate it."""
_SETS: Final = frozenset({"set", "frozenset"})
_MAPS: Final = frozenset({"dict", "frozendict", "ordered-dict", "counter"})
_COLLECTIONS: Final = _SETS | _MAPS | {"list", "tuple", "deque"}
_NOT_SCHEMAS: Final = frozenset(
    {"serialization", "metadata", "config", "default", "function", "expected", "members"}
)
"""The keys of a schema whose values are not validation schemas, and so are copied as they are."""


def validate(cls: Any, value: Any, work: InputWork | None) -> Any:
    """Like ``cls.model_validate``. ``work`` is None for a recorded value, which has no limits."""
    # Tell the collector of class changes that another read may get different defaults.
    if CALL.differences is not None and _traits_of(cls).has_factories:
        CALL.differences.may_have_filled = True
    if work is None:
        return _by_any_name(cls.model_validate, value)
    size = size_of(value)
    traits = _traits_of(cls)
    work.spend(size)
    if traits.has_own_code:
        if size >= _HUGE_ITEMS:
            # This is only a check. The result must come from the model's own code, below.
            _by_any_name(_bounded_validator(cls).validate_python, value)
    elif size >= _LARGE_ITEMS or traits.has_recursive_union:
        return _by_any_name(_bounded_validator(cls).validate_python, value)
    work.count_fields(MODEL_FIELDS + traits.fields)
    return _by_any_name(cls.model_validate, value)


def validate_strict_json(hint: Any, text: str) -> Any:
    """Validate a caller's JSON for a field of a strict model."""
    adapter = sys.modules["pydantic"].TypeAdapter(hint)
    if len(text) >= _LARGE_ITEMS:
        _validator_of(adapter.core_schema, counts=False).validate_json(text, strict=True)
    return adapter.validate_json(text, strict=True)


def _by_any_name(validator: Callable[..., Any], value: Any) -> Any:
    """Validate input whose fields may be given by name or by alias."""
    try:
        return validator(value, by_alias=True, by_name=True)
    except TypeError:  # before Pydantic 2.11
        return validator(value)


@frozen
class _Traits:
    """The properties of a model that decide how it is validated.

    Attributes:
        has_own_code: the user's ``__init__`` or ``model_validate`` takes part in the validation.
            These always use the original schema, so the copy can only serve as an extra check.
        has_factories: a default factory may return a different value each time.
        fields: the number of fields.
    """

    has_own_code: bool
    has_recursive_union: bool
    has_factories: bool
    fields: int


@functools.cache
def _traits_of(cls: Any) -> _Traits:
    nodes = list(schema_nodes(cls.__pydantic_core_schema__, set()))
    is_overridden = not cls.model_validate.__module__.startswith("pydantic.")
    in_unions = (
        inner for node in nodes if node["type"] == "union" for inner in schema_nodes(node, set())
    )
    factories = [node.get("default_factory") for node in nodes]
    factories += [each.default_factory for each in cls.__private_attributes__.values()]
    return _Traits(
        has_own_code=is_overridden or any(node.get("custom_init") for node in nodes),
        # A reference may also be to a model that is merely used twice, which only costs time.
        has_recursive_union=any(inner["type"] == "definition-ref" for inner in in_unions),
        has_factories=any(may_vary(each) for each in factories),
        fields=len(cls.model_fields),
    )


@functools.cache
def _bounded_validator(cls: Any) -> Any:
    return _validator_of(cls.__pydantic_core_schema__, counts=True)


def _validator_of(schema: Any, *, counts: bool) -> Any:
    make = sys.modules["pydantic_core"].SchemaValidator
    bounded = _bounded(schema, counts=counts)
    try:
        # Otherwise Pydantic would reuse each model's own validator and ignore the copy.
        return make(bounded, _use_prebuilt=False)
    except TypeError:  # older versions lack this parameter
        return make(bounded)


def _bounded(schema: Any, *, counts: bool = True) -> Any:
    """Copy a part of a Pydantic core schema, and make its collections fail at the first error.

    With ``counts``, also insert validators that count the work. They are left out inside a string
    that contains JSON, because Pydantic would convert the JSON to Python objects to call them.
    """
    if isinstance(schema, list | tuple):
        return type(schema)(_bounded(part, counts=counts) for part in schema)
    if not isinstance(schema, dict):
        return schema
    kind = schema.get("type")
    if not isinstance(kind, str):  # its keys are the names of fields, or the tags of a union
        return {key: _bounded(part, counts=counts) for key, part in schema.items()}
    counts = counts and kind != "json"
    node = {k: x if k in _NOT_SCHEMAS else _bounded(x, counts=counts) for k, x in schema.items()}
    if kind in _COLLECTIONS:
        node["fail_fast"] = True
    if kind == "model":
        # A custom ``__init__`` would validate with the original, unbounded schema.
        node["custom_init"] = False
    return _counted(node, kind) if counts else node


def _counted(node: dict[str, Any], kind: str) -> dict[str, Any]:
    """Wrap one node of a schema in the validator that charges its cost to ``CALL.work``."""
    if kind in _SETS | _MAPS:
        keys = "items_schema" if kind in _SETS else "keys_schema"
        node[keys] = _calling("after", InputWork.count_key, node.get(keys, {"type": "any"}))
    if kind in _COLLECTIONS:
        return _calling("before", _count_items, node)
    if kind == "union":
        units = FAILED_ATTEMPT * len(node["choices"]) // 10  # Pydantic is that much faster
        return _calling("before", lambda work, _: work.spend(units), node)
    if kind in ("model-fields", "dataclass-args", "typed-dict"):
        fields = len(node["fields"])
        if kind == "model-fields":
            fields += MODEL_FIELDS
        return _calling("after", lambda work, _: work.count_fields(fields), node)
    return node


def _count_items(work: InputWork, value: Any) -> None:
    if isinstance(value, list | tuple | dict):
        work.spend(len(value) // 4)


def _calling(
    when: str, count: Callable[[InputWork, Any], object], schema: dict[str, Any]
) -> dict[str, Any]:
    """A schema that calls ``count`` before or after ``schema``, and takes over its reference."""

    def counted(value: Any) -> Any:
        with suppress(TypeError):  # a key cannot be hashed, which Pydantic reports
            count(CALL.work, value)
        return value

    reference = {"ref": schema.pop("ref")} if "ref" in schema else {}
    function = {"type": "no-info", "function": counted}
    return {"type": f"function-{when}", "function": function, "schema": schema, **reference}
