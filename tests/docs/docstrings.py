"""Reads the parts of docstrings that the manual shows, as Markdown."""

import ast
import inspect
import re
from itertools import pairwise


def as_markdown(text: str) -> str:
    """One line that begins with a capital letter, and has single backticks."""
    line = " ".join(text.split()).replace("``", "`")
    return line[:1].upper() + line[1:]


def summary(value: object) -> str:
    """The first paragraph of its own docstring."""
    assert value.__doc__, f"{value} needs a docstring"
    return as_markdown(inspect.cleandoc(value.__doc__).partition("\n\n")[0])


def entries(value: object, section: str) -> dict[tuple[str, ...], str]:
    """The entries of a section such as ``Attributes:``. An entry may explain several names."""
    body = inspect.getdoc(value).partition(f"\n{section}:\n")[2].partition("\n\n")[0]
    found = re.findall(r"(?m)^    ([\w, ]+): (.*(?:\n {8}.*)*)", body)
    return {tuple(names.split(", ")): as_markdown(text) for names, text in found}


def of_members(cls: type) -> dict[str, str]:
    """The docstring below each assignment in a class, which Python does not keep."""
    [definition] = ast.parse(inspect.getsource(cls)).body
    return {
        assignment.targets[0].id: as_markdown(following.value.value)
        for assignment, following in pairwise(definition.body)
        if isinstance(assignment, ast.Assign) and isinstance(following, ast.Expr)
    }
