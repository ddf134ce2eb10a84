"""Tells the code of libraries, of the app and of the test suite apart, and reads call sites.

The crash test needs this to point at the user's own line in a report, and to recognize the fakes
that a test suite defines. It goes by file names: ``site-packages/stripe/api.py`` is a library,
``tests/fakes.py`` belongs to the suite, and ``shop/billing.py`` is the app.
"""

import ast
import linecache
import re
import sysconfig
from functools import cache
from itertools import islice
from pathlib import Path
from types import CodeType, FrameType
from typing import Final

_LIBRARIES: Final = (
    *{sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")},
    f"{Path(__file__).parents[2]}/",  # flowactor itself
    "<",  # code without a file, such as "<string>"
)
_INSTALLED_APPS: Final[set[str]] = set()
_ROOT: Final = Path.cwd()
_TEST_FILE: Final = re.compile(
    r"test_.*|.*_tests?|tests?|conftest|testing|(.*_)?(fake|mock|stub|double)s?(_.*)?"
)
_TEST_FOLDER: Final = re.compile(r"(.*_)?tests?|testing|fakes|mocks|stubs")


@cache
def is_users_file(name: str) -> bool:
    """True for source code that belongs to no library."""
    is_library = name.startswith(_LIBRARIES) or "-packages/" in name
    return not is_library or name.startswith(tuple(_INSTALLED_APPS))


def add_to_app(name: str) -> None:
    """Treat the installed package of this file as the user's code, because it defines a step."""
    # This matches up to the top-level package, as in ".../site-packages/shop/".
    package = re.match(r".*-packages/(?!flowactor/)[^/]+/?", name)
    if package and package[0] not in _INSTALLED_APPS:
        _INSTALLED_APPS.add(package[0])
        is_users_file.cache_clear()


@cache
def is_test_file(name: str) -> bool:
    """True for a file of the test suite. A sample app inside the suite does not count."""
    if not is_users_file(name):
        return False
    path = Path(name)
    if _TEST_FILE.fullmatch(path.stem):
        return True
    folders = path.relative_to(_ROOT).parts[:-1] if path.is_relative_to(_ROOT) else ()
    is_app = any(path.with_name(f"{each}.py").exists() for each in ("apps", "models", "tasks"))
    return not is_app and any(map(_TEST_FOLDER.fullmatch, (*folders, path.parent.name)))


def called_name(frame: FrameType) -> str:
    """What a frame is calling, as written in its source: ``"stripe.Charge.create"``. Empty if it
    executes something else, such as the lookup of a property.
    """
    return _called_name(frame.f_code, frame.f_code.co_filename, frame.f_lasti)


@cache
def _called_name(code: CodeType, file: str, offset: int) -> str:
    """``file`` is part of the cache's key, because code objects of two files can be equal."""
    # Find where the current instruction ends in the source. There is one position for every two
    # bytes of bytecode.
    _, line, _, column = next(islice(code.co_positions(), max(offset, 0) // 2, None))
    return _calls_in(file).get((line, column), "")


@cache
def _calls_in(file: str) -> dict[tuple[int | None, int | None], str]:
    """Map the line and column at which each call in a file ends to the called name. An ``await``
    ends at the same position as its call, so it is found too.
    """
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:  # the file has changed
        return {}
    calls = (each for each in ast.walk(tree) if isinstance(each, ast.Call))
    return {(each.end_lineno, each.end_col_offset): _dotted(each.func) for each in calls}


def _dotted(node: ast.expr) -> str:
    """Spell an expression as a dotted name: ``clients[0].get(x).send`` is "clients.get().send"."""
    match node:
        case ast.Name():
            return node.id
        case ast.Attribute():
            return f"{_dotted(node.value)}.{node.attr}"
        case ast.Call():
            return f"{_dotted(node.func)}()"
        case ast.Subscript() | ast.Await():
            return _dotted(node.value)
        case _:
            return "_"
