"""Builds the fields of a form from a schema and from what the browser has sent.

One pass yields both the controls to show and the JSON that they stand for. The form keeps all of
its state in its own inputs, so adding a row to a list is a request like any other.

An input is named by its path, such as ``arg.order.items.0.sku``. Inputs that belong to it have a
suffix: ``:blank`` (what it means if it is empty), ``:zone``, ``:rows`` and ``:key``.

For example, a parameter ``tags: list[str]`` may arrive as ``arg.tags:rows=0,2``, ``arg.tags.0=a``
and ``arg.tags.2=b``. That gives a ``list`` field with two children and the value ``["a", "b"]``. A
``ValueShape`` is a resolved schema: its alternatives (``members``), its default, and whether it
allows None. A value of ``MISSING`` is left out of the JSON, so the default applies.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import quote

from attrs import Factory, define

from flowactor.codec.json.schema import Schema
from flowactor.codec.json.typed_input import NAMES_KEYWORD
from flowactor.errors import InvalidInput
from flowactor.web.typed_forms import scalars
from flowactor.web.typed_forms.shapes import MISSING, ValueShape, name_of, shape_of, shown, title_of

EDIT: Final = "edit"
"""The name of the buttons that change the form instead of sending it. Their value is a verb and the
name of a field: ``add:arg.items``.
"""
_FIELDS_MAX: Final = 2000
"""A larger form would take too long to render, and nobody could fill it in."""
_DEPTH_MAX: Final = 12
"""Values that are nested more deeply are entered as JSON."""
# The value of the menu entry for None. It must be valid JSON, because ``_choice`` parses it.
_NONE: Final = "null"
_REQUIRED: Final = "This field is required."

Options = list[tuple[str, str]]
"""The values and the labels of a menu."""


@define
class FormField:
    """A control, or a group of them.

    Attributes:
        name: the name of its input.
        control: a ``Scalar``'s control, or ``fixed``, ``choice``, ``radio``, ``union``, ``group``,
            ``list`` or ``dict``. A ``fixed`` field has only one possible value, and no input.
        steps: the ways in which the path of an error may name it within its parent, such as
            ``.sku`` or ``[0]``.
        value: its JSON, or ``MISSING``.
        text: the content of its input. For a list or a dict, these are the numbers of its rows.
        is_required: at first, the value has no default. ``_blank`` then clears it if None is
            allowed, because the control may stay empty.
        blanks, blank: what an empty control can mean, if the user has a choice, and that choice.
        key: the input for its key, if it is a row of a dict.
    """

    name: str
    title: str
    steps: tuple[str, ...] = ()
    control: str = "fixed"
    value: Any = MISSING
    text: str = ""
    description: str = ""
    hint: str = ""
    placeholder: str = ""
    is_required: bool = True
    zone: str | None = None
    options: Options = Factory(list)
    blanks: Options = Factory(list)
    blank: str = ""
    key: "FormField | None" = None
    children: "list[FormField]" = Factory(list)
    errors: list[str] = Factory(list)

    def walk(self) -> "Iterator[FormField]":
        """This field and all fields in it, in the order of the page."""
        if self.key:
            yield self.key
        yield self
        for child in self.children:
            yield from child.walk()

    @property
    def is_valid(self) -> bool:
        return not any(each.errors for each in self.walk())

    @property
    def is_unreadable(self) -> bool:
        """True if the user has entered something here that ``value`` leaves out."""
        return bool(self.text and (self.errors or (self.key and self.key.errors)))

    def show_problems(self, problems: Iterable[tuple[str, str]]) -> None:
        """Put each message next to the innermost field on its path. Fields that already have an
        error are left alone, because the message only repeats it.
        """
        invalid = {id(each) for each in self.walk() if not each.is_valid}
        for path, text in problems:
            field, rest = self._find(path)
            if field.key and rest == ".[key]":  # as Pydantic marks an invalid key
                field = field.key
            if id(field) not in invalid:
                message = text.removeprefix("Value error, ").removeprefix("Assertion failed, ")
                is_inside = field.control == "json" and rest
                field.errors.append(f"{rest.lstrip('.')}: {message}" if is_inside else message)

    def _find(self, path: str) -> "tuple[FormField, str]":
        """The innermost visible field on a path like ``.items[0].sku``, and the remaining path."""
        if self.control == "union" and self.children:
            # Pydantic puts the name of the union's member into the path. Try with and without the
            # first name, and take the match that leaves less of the path.
            rests = (path, re.sub(r"^\.[^.\[]*", "", path))
            found = (self.children[0]._find(rest) for rest in rests)  # noqa: SLF001
            field, rest = min(found, key=lambda each: len(each[1]))
            return (self if field.control == "fixed" else field), rest
        for child in self.children:
            for step in child.steps:
                below = path[len(step) :]
                is_whole_name = below[:1] in ("", ".", "[")  # ".item" must not match ".items"
                if path.startswith(step) and is_whole_name:
                    field, rest = child._find(below)  # noqa: SLF001
                    return (self if field.control == "fixed" else field), rest
        return self, path


def build_fields(schema: Schema, name: str, form: Mapping[str, str]) -> FormField:
    """The group of fields for the schema of an object. ``name`` is the prefix of their inputs.

    Raises:
        InvalidInput: the form has too many fields.
    """
    root = FormField(name, "")
    _Builder(schema.get("$defs", {}), form).group(root, schema)
    return root


def focus_of(root: FormField, form: Mapping[str, str]) -> str:
    """The name of the control at which the user continues: an edited one, or the first error."""
    verb, _, name = form.get(EDIT, "").partition(":")
    for field in root.walk():
        if verb == "add" and field.name == name and field.children:
            return _first_control(field.children[-1])
        is_shown = verb == "show" and field.name == name
        has_lost_row = verb == "remove" and field.name == name.rpartition(".")[0]
        if is_shown or has_lost_row:
            return field.name
        if field.errors and field is not root:
            return _first_control(field)
    return ""


def _first_control(field: FormField) -> str:
    controls = (each for each in field.walk() if each.control not in ("group", "fixed"))
    return next(controls, field).name


class _Builder:
    """Fills in the fields of one form. ``form`` has the inputs that the browser has sent."""

    def __init__(self, definitions: Mapping[str, Schema], form: Mapping[str, str]) -> None:
        self._definitions: Final = definitions
        self._form: Final = form
        self._count = 0  # the number of fields so far
        self._rows_above = 0  # how many lists and dicts enclose the current field

    def fill(self, field: FormField, schema: Schema | bool) -> FormField:
        """Give a field its control and its value. The schema ``true`` allows any value."""
        self._count += 1
        if self._count > _FIELDS_MAX:
            raise InvalidInput(f"the form has more than {_FIELDS_MAX} fields: use JSON instead")
        shape = shape_of(schema if isinstance(schema, dict) else {}, self._definitions)
        field.description, field.text = shape.description, self._form.get(field.name, "")
        # The empty schema stands for any value, which is entered as JSON.
        member = shape.members[0] if field.name.count(".") < _DEPTH_MAX else {}
        may_be_absent = shape.is_nullable or not field.is_required
        constants = [member["const"]] if "const" in member else member.get("enum", ())
        # An optional group also needs a menu, because it has no single input to leave empty.
        if member and (len(shape.members) > 1 or (_is_group(member) and may_be_absent)):
            self._union(field, shape)
            return field
        if len(constants) == 1 and not shape.is_nullable:
            field.value = constants[0]
        elif constants or member.get("type") == "boolean":
            self._choice(field, shape, constants or [True, False])
        elif _is_group(member):
            self.group(field, member)
        elif member.get("type") == "array" and "prefixItems" not in member:
            self._rows(field, shape, "list", member.get("items", {}))
        elif member.get("type") == "object" and _has_typed_values(member):
            self._rows(field, shape, "dict", member["additionalProperties"])
        else:
            self._scalar(field, shape, member)
        # This adds a "$type" if another member of an enclosing union could take the value.
        field.value = shape.selected(member, field.value)
        return field

    def group(self, field: FormField, schema: Schema) -> None:
        """The fields of an object, or the items of a tuple."""
        field.control = "group"
        for index, item in enumerate(schema.get("prefixItems", ())):
            title = title_of(item.get("title", f"item {index + 1}"), {})
            field.children.append(
                self.fill(FormField(f"{field.name}.{index}", title, (f"[{index}]",)), item)
            )
        if field.children:
            field.value = [_or_none(child.value) for child in field.children]
            return
        field.value = {}
        for name, item in schema["properties"].items():
            if name != "$type":
                # Dots and colons structure the name of an input, so they must be escaped.
                segment = quote(name, safe="").replace(".", "%2E")
                steps = (f".{name}", f"[{name!r}]")
                child = FormField(f"{field.name}.{segment}", title_of(name, item), steps)
                child.is_required = name in schema.get("required", ())
                field.children.append(self.fill(child, item))
                if child.value is not MISSING:
                    field.value[name] = child.value

    def _scalar(self, field: FormField, shape: ValueShape, schema: Schema) -> None:
        """Make the field a single input, and parse its text if the user has entered any."""
        scalar = scalars.scalar_of(schema)
        is_string = scalar in (scalars.TEXT, scalars.LINES, scalars.PASSWORD)
        field.control = scalar.control
        field.hint = ", ".join(filter(None, (scalar.hint, *scalars.limits_of(schema))))
        if scalar.zone is not None:
            field.zone = self._form.get(f"{field.name}:zone", scalar.zone)
        if shape.default not in (MISSING, None, "") and scalar is not scalars.PASSWORD:
            field.placeholder = f"Default: {shown(shape.default):.100}"
        if is_string and not schema.get("minLength"):
            self._blank(field, shape, empty="", label="an empty string")
        else:
            self._blank(field, shape)
        entered = field.text if is_string else field.text.strip()  # spaces are a valid string
        if entered:
            field.errors.clear()  # ``_blank`` has assumed that the input is empty
            try:
                field.value = scalar.parse(field.text, field.zone or "")
            except ValueError as error:
                field.value, field.errors = MISSING, [str(error)]

    def _blank(
        self, field: FormField, shape: ValueShape, empty: Any = MISSING, label: str = ""
    ) -> None:
        """Give a field the value that it has if its control is empty.

        For ``note: str | None = "hi"``, an empty box could mean the default, None or "", so the
        user gets a menu. ``empty`` is the value of the type that looks like an empty control, if
        there is one, and ``label`` names that value in the menu.

        This adds an error if the control must not be empty, and updates ``field.is_required``.
        """
        # The label and value of each meaning. The first one applies unless the user has chosen.
        meanings: dict[str, tuple[str, Any]] = {}
        if not field.is_required:
            is_empty = empty is not MISSING and shape.default == empty
            if shape.default is None:
                default = "None"
            elif is_empty:
                default = label
            else:
                default = "the default"
            meanings["default"] = (default, MISSING)
        if shape.is_nullable and (field.is_required or shape.default is not None):
            meanings["none"] = ("None", None)
        # A required input must be filled in, whereas a required list or dict may have no rows.
        if not meanings and empty in (MISSING, ""):
            meanings["error"] = ("an error", MISSING)
        if empty is not MISSING and (field.is_required or shape.default != empty):
            meanings["empty"] = (label, empty)
        chosen = self._form.get(f"{field.name}:blank", "")
        field.blank = chosen if chosen in meanings else next(iter(meanings))
        _, field.value = meanings[field.blank]
        if len(meanings) > 1:
            field.blanks = [(key, text) for key, (text, _) in meanings.items()]
        if field.blank == "error":
            field.errors.append(_REQUIRED)
        field.is_required = field.is_required and not shape.is_nullable

    def _absences(self, field: FormField, shape: ValueShape, default: str) -> Options:
        """The entries of a menu that stand for the default and for None."""
        options = []
        if not field.is_required:
            known = "Default" if shape.default is MISSING else f"Default ({default:.40})"
            options.append(("", "None" if shape.default is None else known))
        if shape.is_nullable and (field.is_required or shape.default is not None):
            options.append((_NONE, "None"))
        return options

    def _choice(self, field: FormField, shape: ValueShape, values: list[Any]) -> None:
        """Make the field a menu of constants, or radio buttons. Each option sends its JSON."""
        names = shape.members[0].get(NAMES_KEYWORD, ())
        labels = {json.dumps(value): shown(value) for value in values}
        # The names of an enum's members make better labels, unless the values are strings.
        if len(names) == len(labels) and not all(isinstance(value, str) for value in values):
            labels = dict(zip(labels, names, strict=True))
        default = "" if shape.default is MISSING else labels.get(json.dumps(shape.default), "?")
        field.control = "radio" if shape.members[0].get("type") == "boolean" else "choice"
        field.options = [*self._absences(field, shape, default), *labels.items()]
        if field.text and field.text in dict(field.options):
            field.value = json.loads(field.text)
        elif field.text or field.is_required:
            field.errors.append("Choose one of the options.")
        if field.is_required and field.control == "choice":
            field.options.insert(0, ("", "Choose…"))

    def _union(self, field: FormField, shape: ValueShape) -> None:
        """Make the field a menu of types, with one child field for the selected type."""
        members = {str(index): member for index, member in enumerate(shape.members)}
        default = "" if shape.default is MISSING else shown(shape.default)
        field.control = "union"
        field.options = self._absences(field, shape, default)
        field.options += [(key, name_of(member)) for key, member in members.items()]
        if field.text not in dict(field.options):
            field.text = field.options[0][0]
        if field.text == _NONE:
            field.value = None
        elif (member := members.get(field.text)) is not None:
            child = self.fill(FormField(f"{field.name}.{field.text}", name_of(member)), member)
            child.description = "" if child.description == field.description else child.description
            field.children, field.value = [child], shape.selected(member, child.value)

    def _rows(self, field: FormField, shape: ValueShape, control: str, item: Schema) -> None:
        """Make the field a list or a dict, and apply a click on its "add" or "remove" buttons.

        A row keeps its number when other rows are removed, so that its inputs keep their names.
        """
        field.control, field.hint = control, ", ".join(scalars.limits_of(shape.members[0]))
        self._blank(field, shape, [] if control == "list" else {}, f"an empty {control}")
        if shape.default not in (MISSING, None, [], {}):
            field.placeholder = f"Default: {shown(shape.default):.100}"
        # Only an outermost collection starts with a row, or a recursive type would never end.
        # ``_blank`` has already cleared ``is_required`` if None is allowed.
        has_row = field.is_required and not self._rows_above
        sent = self._form.get(f"{field.name}:rows", "0" if has_row else "")
        numbers = list(dict.fromkeys(map(int, re.findall(r"[0-9]{1,9}", sent))))
        edit = self._form.get(EDIT)
        if edit == f"add:{field.name}":
            numbers.append(max(numbers, default=-1) + 1)
        numbers = [each for each in numbers if edit != f"remove:{field.name}.{each}"]
        field.text = ",".join(map(str, numbers))
        self._rows_above += 1
        for index, number in enumerate(numbers):
            title = f"Item {index + 1}" if control == "list" else "Value"
            row = FormField(f"{field.name}.{number}", title, (f"[{index}]",))
            field.children.append(self.fill(row, item))
            row.description = ""  # it would be the same in each row
        self._rows_above -= 1
        if field.children and control == "list":
            field.value = [_or_none(row.value) for row in field.children]
        elif field.children:
            field.value = self._entries(field.children)

    def _entries(self, rows: Iterable[FormField]) -> dict[str, Any]:
        """Give each row of a dict an input for its key, and return the entries with valid keys."""
        entries: dict[str, Any] = {}
        for row in rows:
            name = f"{row.name}:key"
            key = self._form.get(name, "")
            row.key = FormField(name, "Key", control="text", text=key)
            row.steps = (f".{key}", f"[{key!r}]")
            if not key or key in entries:
                row.key.errors.append("Another row has this key." if key else _REQUIRED)
            else:
                entries[key] = _or_none(row.value)
        return entries


def _is_group(schema: Schema) -> bool:
    """True for an object with declared fields, and for a tuple whose items are all required."""
    if "prefixItems" in schema:
        return bool(schema.get("minItems") == len(schema["prefixItems"]))
    return "properties" in schema


def _has_typed_values(schema: Schema) -> bool:
    """False for ``dict[str, Any]``, which is easier to write as JSON."""
    values = schema.get("additionalProperties")
    return isinstance(values, dict) and bool(values)


def _or_none(value: Any) -> Any:
    """An invalid row keeps its place, so that the errors of later rows have the right index."""
    return None if value is MISSING else value
