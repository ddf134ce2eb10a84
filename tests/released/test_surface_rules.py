"""What counts as a break: each rule finds its sample, and lets pass what only adds."""

import json

import pytest

from tests.released.surface import command_line, compare, session, web


def python(entry, **classes):
    return {"modules": {"flowactor": {"it": entry}}, "classes": classes}


@pytest.mark.parametrize(
    ("old", "added", "broken", "what"),
    [
        ("(a, b=1)", "(a, b=1, c=2, *, d=3)", "(b=1, a=0)", "takes 'b' where it took 'a'"),
        ("(a, b=1)", "(a=0, b=1)", "(a, b=2)", "another default for 'b': 2, and it was 1"),
        ("(a)", "(a, **rest)", "(a, /)", "knows no 'a' by its name"),
        ("(a)", "(a, *rest)", "(a, b)", "cannot be called without 'b'"),
        ("(a=1)", "(a=1, *, b=1)", "(a)", "cannot be called without 'a'"),
        ("(a, /)", "(other, /)", "(*, a)", "takes no 'a' by its place"),
        ("(*, a=1)", "(a=1)", "(*, b=1)", "knows no 'a' by its name"),
        ("(*, a=...)", "(*, a=None)", "(*, a)", "cannot be called without 'a'"),
        ("(*all)", "(*all, b=1)", "(b=1, *all)", "takes 'b' where the first of *all was"),
        ("(**all)", "(**other)", "()", "takes no **all"),
        ("(a=('x', 'y'))", "(a=('x', 'y', 'z'))", "(a=('x',))", "another default"),
        ("async () -> int", "async () -> bool", "() -> int", "was called as"),
        ("() -> int", "() -> bool", "() -> int | None", "gives `int | None`"),
        ("() -> Sequence[int]", "() -> tuple[int, ...]", "() -> Iterator[int]", "gave"),
        (": dict[str, int]", ": dict[str, bool]", ": dict[str, str]", "gives `str`"),
        (": bool = True", ": bool = True", ": bool = False", "is: bool = False"),
    ],
)
def test_signatures(old, added, broken, what):
    """A call that was right stays right, and what it gives can be used as before."""
    assert compare.breaks(python(old), python(added)) == []
    found = compare.breaks(python(old), python(broken))
    assert [each for each in found if each.startswith("breaks programs: flowactor.it")] == found
    assert what in "\n".join(found)


def test_classes():
    """Whatever a result had is there, under any name of its class; bases and values stay."""
    page = {"has": {"total": ": int"}}
    old = python("() -> Page", Page=page)
    assert compare.breaks(old, python("() -> Sheet", Sheet=page)) == []
    assert compare.breaks(old, python("() -> Page", Page={"has": {}})) == [
        "breaks programs: flowactor.it() -> Page.total is gone"
    ]
    error = {"bases": ["CallerError"], "values": {"A": 1}}
    old = python("class Error", Error=error)
    more = {"bases": ["New", "CallerError"], "values": {"A": 1, "B": 2}}
    assert compare.breaks(old, python("class Error", Error=more)) == []
    less = {"bases": [], "values": {"A": 2}}
    assert len(compare.breaks(old, python("class Error", Error=less))) == 2
    assert compare.breaks(old, {"modules": {}, "classes": {}}) == [
        "breaks programs: flowactor.it is gone"
    ]


LIMIT = {"option": ["--limit"], "takes": {"number": "integer", "min": 1, "max": 9}, "default": 5}
ID = {"argument": "id", "takes": "text", "repeat": 1, "required": True}


@pytest.mark.parametrize(
    ("added", "broken", "what"),
    [
        ([LIMIT, ID, {"option": ["--new"], "takes": "text"}], [ID], "--limit` is gone"),
        ([LIMIT | {"option": ["-l", "--limit"]}, ID], [LIMIT], "ID` is gone"),
        ([LIMIT, ID | {"repeat": -1}], [LIMIT | {"default": 6}, ID], "default was 5 and is 6"),
        (
            [LIMIT | {"takes": {"number": "integer"}}, ID],
            [LIMIT | {"takes": {"number": "integer", "min": 2}}, ID],
            "--limit` took",
        ),
        (
            [LIMIT, ID, {"argument": "more", "takes": "text", "repeat": 1}],
            [LIMIT, ID, {"argument": "more", "takes": "text", "repeat": 1, "required": True}],
            "cannot be called without more",
        ),
        (
            [LIMIT, ID],
            [LIMIT, ID, {"option": ["--new"], "takes": "text", "required": True}],
            "cannot be called without --new",
        ),
    ],
)
def test_options(added, broken, what):
    """A command line that was right stays right."""
    old = {"list": [LIMIT, ID]}
    assert list(command_line.breaks(old, {"list": added, "new": []})) == []
    (found,) = command_line.breaks(old, {"list": broken})
    assert found.startswith("breaks scripts: `flowactor list")
    assert what in found


def record(document, code=0):
    form = session.form_of_lines(json.dumps(document))
    return {"command": "list", "code": code, "stdout": form, "stderr": {}}


@pytest.mark.parametrize(
    ("broken", "what"),
    [
        (record({"runs": [{"id": "a"}], "rate": 1.5}), "`runs[].closed` is gone"),
        (record({"runs": [{"id": 1, "closed": None}], "rate": 1.5}), "`runs[].id` was text"),
        (record({"runs": [{"id": "a", "closed": None}], "rate": 1.5}, 3), "ends with 3"),
    ],
)
def test_outputs(broken, what):
    """JSON has all that it had, of the same types, and the exit code is the same."""
    old = record({"runs": [{"id": "a", "closed": None}], "rate": 1.5})
    more = record({"runs": [{"id": "a", "closed": None, "new": 1}], "rate": 1, "new": {}})
    assert list(session.breaks(old, more)) == []
    (found,) = session.breaks(old, broken)
    assert what in found


def test_routes_and_metrics():
    """New routes and metrics are fine. A missing one, a new label or a higher role is a break."""
    old = {"route": {"GET /": "reader"}, "metric": {"runs": ["gauge", "type"]}}
    more = {"route": {"GET /": "reader", "GET /new": None}, "metric": {"runs": ["gauge", "type"]}}
    assert list(web.breaks(old, more)) == []
    worse = {"route": {"GET /": "admin"}, "metric": {"runs": ["gauge", "type", "status"]}}
    assert len(list(web.breaks(old, worse))) == 2
    assert len(list(web.breaks(old, {"route": {}, "metric": {}}))) == 2
