"""The parts of the previous release's manual that need other libraries still work.

``tests/released/test_manual.py`` checks the other parts.
"""

import re
import shutil
import tarfile
from contextlib import ExitStack

import django
import pytest

import flowactor as fa
from tests.docs.blocks import PROGRAM, ROOT, files_of
from tests.docs.check_types import write_packages
from tests.released.manual.archive import cases, manual_of, move_to_free_address, run_python
from tests.released.manual.breaks import works
from tests.released.releases import HERE, SUPPORTED, archive_of

pytestmark = pytest.mark.processes

STAND_INS = {"pandas.py": "", "my_workflows.py": "import flowactor as fa\n\napp = fa.App([])\n"}
"""For a library that is too large to install, and for the reader's own code."""
LOAD_FILE = HERE / "manual/load_file.py"
OUTCOME = re.compile(r"^(PASSED|FAILED|ERROR) (\S+)", re.MULTILINE)


@pytest.mark.parametrize(("page", "version"), cases(lambda it: it.programs(integrations=True)))
def test_the_program_of_a_page_runs(version, page, tmp_path):
    """The page's ``python`` blocks run as one program, and print its first ``text`` block."""
    manual = manual_of(version)
    shown = (manual.root / page).read_text().partition("```text\n")[2].partition("```")[0]
    with works(version, "program", page):
        assert shown in manual.run_program(page, tmp_path)


@pytest.mark.parametrize(("file", "version"), cases(lambda it: it.tests(integrations=True)))
def test_the_examples_pass_the_tests_of_the_release(version, file, tmp_path):
    """They run the Django shop, the agents and the hook for Sentry."""
    with works(version, "tests", file):
        manual_of(version).run_tests(file, tmp_path)


def other_files(page):
    """The page's named files, and its program with the fragments if it has any."""
    files = files_of(page, fragments=True)
    if files.get(PROGRAM) == files_of(page).get(PROGRAM):
        files.pop(PROGRAM, None)
    return files


def unpack_package(version, folder):
    with tarfile.open(archive_of(version)) as archive:
        archive.extractall(folder / "package", filter="data")
    return folder / "package"


def loads_in_release(version, folder, file):
    """False if the file needs something that only the page's prose provides, such as a secret."""
    try:
        run_python(folder, LOAD_FILE, file, path=[unpack_package(version, folder)])
    except AssertionError:
        return False
    return True


def pages_with_fragments(manual):
    return [page for page in manual.pages() if other_files(manual.root / page)]


@pytest.mark.parametrize(("page", "version"), cases(pages_with_fragments))
def test_the_fragments_of_a_page_load(version, page, tmp_path):
    """Each ``py`` block that executes with the release still does, including its decorators,
    options and lifespans.
    """
    files = other_files(manual_of(version).root / page)
    for file, code in (STAND_INS | files).items():
        for_django_5 = code.replace("django.tasks", "django_tasks")  # as the manual says
        (tmp_path / file).write_text(for_django_5 if django.VERSION < (6,) else code)
    address = move_to_free_address(tmp_path)
    with ExitStack() as running, works(version, "fragments", page):
        if any("fa.connect(" in code for code in files.values()):
            config = fa.NodeConfig(data=tmp_path / "node", listen=address, bootstrap=True)
            running.enter_context(fa.sync.Node(fa.App([]), config))
        for file in files:
            try:
                run_python(tmp_path, LOAD_FILE, file)
            except AssertionError:
                if loads_in_release(version, tmp_path, file):
                    raise


@pytest.mark.parametrize("version", SUPPORTED)
def test_the_pages_pass_the_type_check(version, tmp_path):
    """So the methods and keywords exist even in the functions that nothing calls."""
    manual = manual_of(version)
    pages = [manual.root / page for page in manual.pages()]
    packages = write_packages(pages, tmp_path, manual.root)
    with works(version, "types", "docs"):
        run_python(ROOT, "-m", "mypy", *packages)


def examples_with_tests(manual):
    files = manual.root.glob("docs/examples/*/test_*.py")
    return sorted({file.parent.relative_to(manual.root).as_posix() for file in files})


@pytest.mark.parametrize(("example", "version"), cases(examples_with_tests))
def test_the_tests_of_an_example_end_as_in_the_release(version, example, tmp_path):
    """Some examples have a bug on purpose, so the same tests must pass and fail the crash test."""

    def outcomes(package, folder):
        shutil.copytree(manual_of(version).root / example, folder)
        move_to_free_address(folder)
        script = "import pytest; pytest.main(['-rA', '--tb=no', '--crash-test'])"
        return sorted(OUTCOME.findall(run_python(folder, "-c", script, path=[package])))

    released = outcomes(unpack_package(version, tmp_path), tmp_path / "released")
    assert released
    with works(version, "example", example):
        assert outcomes(ROOT, tmp_path / "today") == released
