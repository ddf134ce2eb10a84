"""Recognizes a hand-written ``__hash__`` or ``__eq__`` that only hashes or compares fields.

Decoding a client's value must not run the code of undeclared classes (see ``declared_classes``).
But a dict or a set cannot be built without calling these two methods of its keys. A method is
therefore allowed if its source matches a small grammar without side effects.

For example, ``return hash((self.x, self.y))`` is accepted, and so is ``return isinstance(other,
Point) and self.x == other.x``. ``return hash(self.key())`` is rejected.
"""

import ast
import inspect
import textwrap
import types
from collections.abc import Sequence
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen

_BUILTINS: Final = frozenset({"hash", "isinstance", "type", "NotImplemented"})


def only_reads_fields(method: object, owner: type, fields: frozenset[str]) -> bool:
    """True if ``method`` of the class ``owner`` only hashes or compares these fields. False also if
    its source is not available.
    """
    if not isinstance(method, types.FunctionType):
        return False
    code = method.__code__
    names = method.__globals__
    own_name = {owner.__name__} if names.get(owner.__name__) is owner else set()
    # The file may have changed since it was imported, so check the compiled code too.
    # A builtin counts only if the module has no global of the same name.
    known = {*fields, *own_name, *(_BUILTINS - names.keys()), "__class__"}
    if code.co_freevars or not known.issuperset(code.co_names):
        return False
    try:
        function = ast.parse(textwrap.dedent(inspect.getsource(code))).body[0]
    except (OSError, SyntaxError, IndexError):
        return False
    if not isinstance(function, ast.FunctionDef) or function.name != code.co_name:
        return False
    if not code.co_argcount or not _BUILTINS.isdisjoint(code.co_varnames):
        return False  # it has no ``self``, or a local variable hides a builtin
    this = code.co_varnames[0]
    other = code.co_varnames[code.co_argcount - 1]  # in ``__hash__``, this is ``self`` again
    classes = frozenset({*own_name, f"type({this})", f"{this}.__class__"})
    grammar = _Grammar(fields, classes, other, frozenset({this}))
    has_docstring = ast.get_docstring(function) is not None
    return grammar.is_body(function.body[1:] if has_docstring else function.body)


@frozen
class _Grammar:
    """The statements and expressions that have no side effects.

    Attributes:
        fields: the attributes that may be read.
        classes: the expressions that stand for the method's class.
        other: the second parameter. A caller chooses its class, in which the name of a field may be
            a property. So its attributes may be read only after a check of its type.
        instances: the parameters that are known to be instances of the method's class.
    """

    fields: frozenset[str]
    classes: frozenset[str]
    other: str
    instances: frozenset[str]

    def is_body(self, body: Sequence[ast.stmt]) -> bool:
        """True if every path passes only harmless ``if`` tests, and returns a harmless result."""
        match body:
            case [ast.Return(value=ast.expr() as value), *_]:
                return self._is_result(value)
            case [ast.If(test=test, body=then, orelse=otherwise), *rest]:
                return (
                    self.is_test(test)
                    and self._after(test, outcome=True).is_body(then)
                    and self._after(test, outcome=False).is_body([*otherwise, *rest])
                )
            case _:
                return False

    def _is_result(self, node: ast.expr) -> bool:
        return self._is_value(node) or self._is_hash(node) or self.is_test(node)

    def _is_value(self, node: ast.expr) -> bool:
        match node:
            case ast.Constant() | ast.Name(id="NotImplemented"):
                return True
            case ast.Tuple(elts=items):
                return all(map(self._is_value, items))
            case ast.Attribute(value=ast.Name(id=name), attr=field) if field in self.fields:
                return name in self.instances
            case _:
                return ast.unparse(node) in self.classes

    def _is_hash(self, node: ast.expr) -> bool:
        match node:
            case ast.Call(func=ast.Name(id="hash"), args=[value], keywords=[]):
                return self._is_value(value)
            case ast.BinOp(left=left, op=ast.BitXor(), right=right):
                return self._is_hash(left) and self._is_hash(right)
            case _:
                return False

    def is_test(self, node: ast.expr) -> bool:
        """True for a type check, a comparison of harmless values, or an ``and`` of such tests."""
        if self._outcome_for_instances(node) is not None:
            return True
        match node:
            case ast.Compare(left=left, ops=[ast.Eq() | ast.NotEq()], comparators=[right]):
                return self._is_value(left) and self._is_value(right)
            case ast.Compare(left=ast.Name(), ops=[ast.Is()], comparators=[ast.Name()]):
                return True
            case ast.BoolOp(op=ast.And(), values=[first, *rest]):
                checked = self._after(first, outcome=True)
                return self.is_test(first) and all(map(checked.is_test, rest))
            case _:
                return False

    def _after(self, test: ast.expr, *, outcome: bool) -> "_Grammar":
        """The grammar of the code that runs if ``test`` has this outcome."""
        if self._outcome_for_instances(test) is outcome:
            return evolve(self, instances=self.instances | {self.other})
        return self

    def _outcome_for_instances(self, node: ast.expr) -> bool | None:
        """If ``node`` checks the type of ``other``, the result that proves it to be an instance.

        That is True for ``isinstance(other, C)`` and False for ``type(other) is not C``. Returns
        None if the expression is not such a check.
        """
        text = ast.unparse(node)
        other = self.other
        for cls in self.classes:
            if text in (f"isinstance({other}, {cls})", f"not isinstance({other}, {cls})"):
                return not isinstance(node, ast.UnaryOp)
            for kind in (f"type({other})", f"{other}.__class__"):
                for operator, outcome in (("is", True), ("is not", False)):
                    if text in (f"{kind} {operator} {cls}", f"{cls} {operator} {kind}"):
                        return outcome
        return None
