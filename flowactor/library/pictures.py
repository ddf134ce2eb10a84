"""Draws graphs and flows as Mermaid and Graphviz text."""

import enum
from collections.abc import Iterator
from typing import Final

from attrs import frozen

_MERMAID_CODES: Final = {
    "#": "#35;",
    "&": "#amp;",
    '"': "#quot;",
    "<": "#lt;",
    ">": "#gt;",
    "\n": "<br>",
}


class Form(enum.Enum):
    """A kind of shape: its brackets in Mermaid, and its attributes in Graphviz."""

    # A terminal shape, such as the result of a graph. It is not an arrow.
    EDGE = ('(["{}"])', 'shape=box, style="rounded"')
    BOX = ('["{}"]', "shape=box")
    CHOICE = ('{{"{}"}}', "shape=diamond")
    MANY = ('[["{}"]]', "shape=box, peripheries=2")
    WAIT = ('[/"{}"/]', "shape=parallelogram")
    JOIN = ('>"{}"]', "shape=invtrapezium")


class LineStyle(enum.Enum):
    """The style of an arrow: its symbol in Mermaid, and its attributes in Graphviz."""

    PLAIN = ("-->", "")
    FAILURE = ("-.->", "style=dotted, color=red")
    BACK = ("==>", "style=bold, constraint=false")


@frozen
class Shape:
    id: str
    label: str
    form: Form = Form.BOX


@frozen
class PictureArrow:
    source: str
    target: str
    label: str = ""
    line: LineStyle = LineStyle.PLAIN


@frozen
class Picture:
    """A drawing. ``inner`` are the pictures of nested graphs."""

    id: str
    name: str
    shapes: tuple[Shape, ...]
    arrows: tuple[PictureArrow, ...]
    inner: tuple["Picture", ...] = ()

    def all_arrows(self) -> Iterator[PictureArrow]:
        """Its arrows and the arrows of nested pictures."""
        for picture in self.inner:
            yield from picture.all_arrows()
        yield from self.arrows


def to_mermaid(picture: Picture) -> str:
    """The picture as a Mermaid flowchart."""
    lines = ["flowchart LR", *_mermaid_shapes(picture, "    ")]
    failures = []
    for number, arrow in enumerate(picture.all_arrows()):
        middle, _ = arrow.line.value
        label = f'|"{_mermaid_text(arrow.label)}"|' if arrow.label else ""
        lines.append(f"    {arrow.source} {middle}{label} {arrow.target}")
        if arrow.line is LineStyle.FAILURE:
            failures.append(str(number))
    if failures:
        lines.append(f"    linkStyle {','.join(failures)} stroke:red")
    return "\n".join(lines) + "\n"


def _mermaid_shapes(picture: Picture, indent: str) -> Iterator[str]:
    for shape in picture.shapes:
        brackets, _ = shape.form.value
        yield f"{indent}{shape.id}{brackets.format(_mermaid_text(shape.label))}"
    for inner in picture.inner:
        yield f'{indent}subgraph {inner.id}["{_mermaid_text(inner.name)}"]'
        yield from _mermaid_shapes(inner, indent + "    ")
        yield f"{indent}end"


def _mermaid_text(text: str) -> str:
    return "".join(_MERMAID_CODES.get(letter, letter) for letter in text)


def to_dot(picture: Picture) -> str:
    """The picture as a Graphviz digraph."""
    lines = [f"digraph {_dot_text(picture.name)} {{", "    rankdir=LR;"]
    lines += _dot_shapes(picture, "    ")
    for arrow in picture.all_arrows():
        _, style = arrow.line.value
        given = [f"label={_dot_text(arrow.label)}"] if arrow.label else []
        if style:
            given.append(style)
        attributes = f" [{', '.join(given)}]" if given else ""
        lines.append(f"    {arrow.source} -> {arrow.target}{attributes};")
    return "\n".join([*lines, "}"]) + "\n"


def _dot_shapes(picture: Picture, indent: str) -> Iterator[str]:
    for shape in picture.shapes:
        _, style = shape.form.value
        yield f"{indent}{shape.id} [label={_dot_text(shape.label)}, {style}];"
    for inner in picture.inner:
        yield f"{indent}subgraph cluster_{inner.id} {{"
        yield f"{indent}    label={_dot_text(inner.name)};"
        yield from _dot_shapes(inner, indent + "    ")
        yield f"{indent}}}"


def _dot_text(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'
