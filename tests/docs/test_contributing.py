"""The recipes for contributors work when they are followed on a copy of the package."""

import os
import re
import shutil
import subprocess
import sys
from textwrap import dedent, indent

import pytest

from flowactor.limits import LEVEL
from tests.docs.blocks import DOCS, ROOT

PAGE = (DOCS / "contributing.md").read_text()
BLOCKS = [dedent(code) for code in re.findall(r"(?ms)^ *```py\n(.*?)^ *```$", PAGE)]
IMPORT_LEVEL = "from flowactor.levels import RUN_NOTES\n"
IMPORT_NOTES = "from flowactor.machine.notes import NOTES, Note\n"
IMPORT_CONTROL = "from flowactor.machine.requests.control import AnnotateRun\n"
TESTS = """
import pytest
import trio
import flowactor as fa
from flowactor.client.views.runs import run_in_full
from flowactor.machine.level import RaiseLevel
from tests.cluster.harness import cluster
from tests.machine.conftest import group

@fa.workflow
async def wait() -> None:
    await fa.sleep(3600)

async def test_a_note_needs_its_level_and_survives_a_restart(tmp_path, autojump_clock):
    app = fa.App([wait])
    async with cluster(tmp_path, app, 1, level=RUN_NOTES - 1) as c:
        run = await c.client(1).start(wait, id="order-1")
        with pytest.raises(fa.Refused, match=f"needs level {RUN_NOTES}"):
            await run.annotate("call Ann")
    async with cluster(tmp_path, app, 1) as c:
        await trio.sleep(30)  # the level rises
        assert await c.client(1).get_handle("order-1").annotate("call Ann")
    async with cluster(tmp_path, app, 1) as c:
        view = await c.client(1).get_handle("order-1").describe()
        assert run_in_full(view)["note"] == "call Ann"
"""


def block(text):
    """The one block of the page that contains this text."""
    [found] = [code for code in BLOCKS if text in code]
    return found


def add_notes(package):
    """Make the edits that the page describes, with the code that it shows."""

    def insert(file, code, *, before, inside="", imports=""):
        assert f"`{file}`" in PAGE
        source = (package / file).read_text()
        start = source.index(before, source.index(inside))
        source = source[:start] + code + source[start:]
        (package / file).write_text(source.replace("\nfrom ", f"\n{imports}from ", 1))

    with (package / "limits.py").open("a") as limits, (package / "levels.py").open("a") as levels:
        limits.write(f"LEVEL = {LEVEL + 1}\n")
        levels.write(re.sub(r"= \d+", f"= {LEVEL + 1}", block("RUN_NOTES: Final")))

    (package / "machine/notes.py").write_text(block("class Note:"))
    field = indent(block("note: str = since"), " " * 4)
    view = {"inside": "class RunView", "before": "    @property"}
    insert("protocol/run_views.py", field, **view, imports=IMPORT_LEVEL)
    filling = indent(block("note=note.text"), " " * 8)
    query = {"inside": "def _view(", "before": "        return "}
    insert("cluster/service/queries.py", filling, **query, imports=IMPORT_NOTES)
    insert("client/views/runs.py", '"note": view.note, ', inside="run_in_full(", before='"inbox"')

    controls, imports = "machine/requests/control.py", IMPORT_LEVEL + IMPORT_NOTES
    insert(controls, block("class AnnotateRun"), before="RunControl = (", imports=imports)
    insert(controls, "| AnnotateRun", inside="RunControl = (", before=")")
    method = indent(block("def annotate"), " " * 4)
    insert("client/handle.py", method, before="    async def pause(", imports=IMPORT_CONTROL)


@pytest.mark.long
def test_a_level_a_piece_of_state_and_a_request_can_be_added(tmp_path):
    """The page's own test passes, and a node stores a note once it has reached the new level."""
    add_notes(shutil.copytree(ROOT / "flowactor", tmp_path / "flowactor"))
    tests = IMPORT_LEVEL + IMPORT_CONTROL + TESTS + block("def test_a_note")
    (tmp_path / "test_notes.py").write_text(tests)
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-o", "trio_mode=true", "test_notes.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": f"{tmp_path}:{ROOT}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 passed" in ended.stdout, ended.stdout + ended.stderr
