"""Finds out which patches a workflow has, and makes the name of a suggested patch unique.

A run keeps its first answer for each name. If two edits shared a name, runs that had passed only
the first would skip the second too.
"""

from collections.abc import Collection, Iterator
from functools import lru_cache
from types import CodeType
from typing import Final, NamedTuple

from flowactor.machine.execution.call_identities import digest_of
from flowactor.workflow.guards.program_code import Program

_DIGITS: Final = 4


def patch_suffix(cls: type, taken: Collection[str]) -> str:
    """Return an ending for the name of a new patch in this workflow class.

    It changes with the workflow's code, so all runs that one edit has parked get the same ending.
    None of the ``taken`` names has it.
    """
    digest = _summary(cls).digest
    while any(name.endswith(digest.hex()[:_DIGITS]) for name in taken):
        digest = digest_of(digest)
    return f"-{digest.hex()[:_DIGITS]}"


def is_mentioned(cls: type, name: str) -> bool:
    """True if the code of this workflow class has the name as a string or refers to it."""
    return name in _summary(cls).strings


class _CodeSummary(NamedTuple):
    digest: bytes
    strings: frozenset[str]


@lru_cache(maxsize=32)
def _summary(cls: type) -> _CodeSummary:
    program = Program(cls, cls.__mro__)
    codes = [code for function in program.functions for code in _with_inner(function.__code__)]
    literals = {each for code in codes for each in code.co_consts if type(each) is str}
    instructions = sorted(ascii((code.co_code, code.co_names)) for code in codes)
    variables = {each for each in program.objects if type(each) is str}
    digest = digest_of(*instructions, ascii(sorted(literals)))
    return _CodeSummary(digest, frozenset(literals | variables))


def _with_inner(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_inner(constant)
