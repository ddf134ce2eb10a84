"""Adds the calls of ``set_helpers`` to a syntax tree.

Every expression of the user is still evaluated once, and in the same order. Only a plain name may
be read twice, and a path such as ``itertools.chain`` in a call with several starred arguments.

Those helpers give sets a fixed order in workflow code, and pass other values through::

    for x in team:        for x in ordered(team):
    list(team)            list(ordered(team, list))
    names.extend(team)    method(names.extend, (0,), True)(team)
    names += team         names += added(team, names)
    team.pop()            pop_of(team)()
    f"{team}"             f"{shown(team)}"

A helper is also given the called function, because only at run time can it tell Python's ``list``
from a user's function of that name.

A rewrite must not add or remove a function, a lambda or a closure variable, because ``set_order``
pairs the old and new code objects. Ordering sets in another kind of expression changes replays, so
its helper must check a new level. The suffix ``_6`` marks the helpers that act only from level 6
on.
"""

import ast
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from flowactor.levels import SETS_IN_WHOLE_PROGRAM
from flowactor.workflow.guards import ordered_sets
from flowactor.workflow.guards.ordered_sets import Pattern
from flowactor.workflow.guards.set_helpers import (
    added,
    each_unpacked,
    interpolated,
    method,
    ordered,
    pop_of,
    shown,
    unpacked,
)

_Helper = Callable[..., Any]


def _name_of(helper: _Helper, suffix: str = "") -> str:
    return f"__flowactor_{helper.__name__}{suffix}__"


_WITH_LEVEL: Final[tuple[_Helper, ...]] = (ordered, method, added, shown, pop_of)
# These act only from ``ONLY_SET_ORDER`` on, which is above level 6, so they need no second name.
_WITHOUT_LEVEL: Final[tuple[_Helper, ...]] = (unpacked, each_unpacked, interpolated)
HELPERS: Final = {
    **{_name_of(each): each for each in (*_WITH_LEVEL, *_WITHOUT_LEVEL)},
    **{_name_of(each, "_6"): partial(each, level=SETS_IN_WHOLE_PROGRAM) for each in _WITH_LEVEL},
}
"""Globals of users' modules that the compiled functions refer to."""
LATER: Final = {_name_of(each): _name_of(each, "_6") for each in _WITH_LEVEL}
"""The helpers' names in functions whose sets are ordered only from ``SETS_IN_WHOLE_PROGRAM`` on."""

_ITERATED: Final = {"reduce": slice(1, 2), "fromkeys": slice(1), "sum": slice(1)}
"""The arguments that these functions iterate over. They may return the others."""
_NEVER_SETS: Final = (ast.Constant, ast.JoinedStr, ast.List, ast.Tuple, ast.Dict, ast.ListComp)
_PATH: Final = (ast.Name, ast.Attribute, ast.Constant, ast.expr_context)
_OWNER, _INDEX, _VALUE = "__flowactor_owner__", "__flowactor_index__", "__flowactor_value__"
"""Local variables that exist during one statement."""


def _call(helper: _Helper, value: ast.expr, *more: Any) -> ast.expr:
    """Build the expression ``helper(value, *more)``. Plain values in ``more`` become constants."""
    arguments = [each if isinstance(each, ast.expr) else ast.Constant(each) for each in more]
    call = ast.Call(_load(_name_of(helper)), [value, *arguments], [])
    return ast.copy_location(call, value)


def _ordered(value: ast.expr, *more: ast.expr) -> ast.expr:
    return value if isinstance(value, _NEVER_SETS) else _call(ordered, value, *more)


def _load(name: str) -> ast.Name:
    return ast.Name(name, ast.Load())


def _with_variables(node: ast.stmt, values: dict[str, ast.expr], *body: ast.stmt) -> list[ast.stmt]:
    """The statements that replace ``node``: ``body``, with some temporary variables."""
    before = [ast.Assign([ast.Name(name, ast.Store())], value) for name, value in values.items()]
    after = ast.Delete([ast.Name(name, ast.Del()) for name in values])
    return [ast.copy_location(each, node) for each in (*before, *body, after)]


def _pattern(target: ast.expr) -> Pattern | None:
    """Describe how the target of an assignment unpacks its value.

    The result is None for ``a``, ``()`` for ``a, b``, and ``((), None)`` for ``(a, b), c``. Targets
    from a starred one on are left out.
    """
    if not isinstance(target, ast.Tuple | ast.List):
        return None
    inner = []
    for each in target.elts:
        if isinstance(each, ast.Starred):
            break
        inner.append(_pattern(each))
    return tuple(inner) if any(each is not None for each in inner) else ()


def _assigned(value: ast.expr, target: ast.expr) -> ast.expr:
    """Wrap the right side of ``target = value``, if the target unpacks it."""
    if (pattern := _pattern(target)) is None:
        return value
    return _call(unpacked, _ordered(value), pattern) if pattern else _ordered(value)


def _looped(items: ast.expr, target: ast.expr) -> ast.expr:
    """Wrap the iterable of ``for target in items``."""
    pattern = _pattern(target)
    return _ordered(items) if pattern is None else _call(each_unpacked, _ordered(items), pattern)


def with_ordered_sets(tree: ast.Module) -> ast.Module:
    """Rewrite a tree in place, and return it."""
    _Orderer().visit(tree)
    return ast.fix_missing_locations(tree)


class _Orderer(ast.NodeTransformer):
    def visit_arg(self, node: ast.arg) -> ast.AST:
        return node  # its annotation may be kept as a string

    def visit_For(self, node: ast.For) -> ast.AST:
        self.generic_visit(node)
        node.iter = _looped(node.iter, node.target)
        return node

    def visit_comprehension(self, node: ast.comprehension) -> ast.AST:
        self.generic_visit(node)
        if not node.is_async:
            node.iter = _looped(node.iter, node.target)
        return node

    def visit_Starred(self, node: ast.Starred) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node.ctx, ast.Load):
            node.value = _ordered(node.value)
        return node

    def visit_YieldFrom(self, node: ast.YieldFrom) -> ast.AST:
        self.generic_visit(node)
        node.value = _ordered(node.value)
        return node

    def visit_FormattedValue(self, node: ast.FormattedValue) -> ast.AST:
        self.generic_visit(node)
        # A set accepts a format only after a conversion such as ``!r``. -1 means no conversion.
        if node.format_spec is None or node.conversion != -1:
            node.value = _call(shown, node.value)
        return node

    def visit_BinOp(self, node: ast.BinOp) -> ast.AST:
        self.generic_visit(node)
        match node:
            case ast.BinOp(ast.Constant(str()), ast.Mod()):
                node.right = _call(interpolated, node.right)
        return node

    def visit_Assign(self, node: ast.Assign) -> ast.AST | list[ast.stmt]:
        self.generic_visit(node)
        if len(node.targets) == 1 or all(_pattern(each) is None for each in node.targets):
            node.value = _assigned(node.value, node.targets[0])
            return node
        # In ``a, b = whole = team``, ``whole`` must get the real set. So assign one by one.
        value = ast.copy_location(_load(_VALUE), node.value)
        single = (ast.Assign([each], _assigned(value, each)) for each in node.targets)
        return _with_variables(node, {_VALUE: node.value}, *single)

    def visit_AugAssign(self, node: ast.AugAssign) -> ast.AST | list[ast.stmt]:
        """In ``names += team``, only the type of the target says whether the set is iterated."""
        self.generic_visit(node)
        target = node.target
        if not isinstance(node.op, ast.Add) or isinstance(node.value, _NEVER_SETS):
            return node
        if isinstance(target, ast.Name):
            node.value = _call(added, node.value, _load(target.id))
            return node
        # For ``a.b += x`` and ``a[i] += x``, temporary variables keep each part evaluated once.
        values = {_OWNER: target.value}
        target.value = _load(_OWNER)
        if isinstance(target, ast.Subscript):
            values[_INDEX], target.slice = target.slice, _load(_INDEX)
            values[_VALUE] = ast.Subscript(target.value, target.slice, ast.Load())
        else:
            values[_VALUE] = ast.Attribute(target.value, target.attr, ast.Load())
        ast.copy_location(values[_VALUE], target)
        node.target = ast.Name(_VALUE, ast.Store())
        node.value = _call(added, node.value, _load(_VALUE))
        return _with_variables(node, values, node, ast.Assign([target], _load(_VALUE)))

    def visit_Call(self, node: ast.Call) -> ast.AST:
        self.generic_visit(node)
        function = node.func
        name = getattr(function, "attr", None) or getattr(function, "id", None)
        if name in ("min", "max") and len(node.args) > 1:
            return node  # returns one of its arguments
        if name in ordered_sets.CALLS:
            _order_arguments(node, name)
        elif isinstance(function, ast.Attribute) and name == "pop" and not node.args:
            node.func = _call(pop_of, function.value)
        return node


def _order_arguments(node: ast.Call, name: str) -> None:
    """Wrap the arguments that a call may iterate over, or for a method, the method itself."""
    function = node.func
    args = node.args
    stars = [at for at, each in enumerate(args) if isinstance(each, ast.Starred)]
    candidates = range(len(args))[_ITERATED.get(name, slice(None))]
    iterated = [at for at in candidates if at not in stars]
    # A path is a dotted name such as ``itertools.chain``, without calls or subscripts.
    is_path = all(isinstance(each, _PATH) for each in ast.walk(function))
    if isinstance(function, ast.Name) and name in ordered_sets.FORMATTING:
        for at in iterated:
            args[at] = _call(shown, args[at], function)
    # A plain name, or a method of a literal such as ``", ".join``, is safe to evaluate twice.
    elif not isinstance(function, ast.Attribute) or isinstance(function.value, ast.Constant):
        for at in iterated:
            args[at] = _ordered(args[at], function)
    elif iterated := [at for at in iterated if not isinstance(args[at], _NEVER_SETS)]:
        # Evaluating the method twice could have side effects, so it is wrapped, and is told which
        # arguments to order.
        positions = []
        for at in iterated:
            if not stars or at < stars[0]:
                positions.append(at)
            elif at > stars[-1]:
                positions.append(at - len(args))  # counted from the end
            elif is_path:  # between two starred arguments, its position is unknown until the call
                args[at] = _ordered(args[at], function)
        node.func = _call(method, function, tuple(positions), is_path)
