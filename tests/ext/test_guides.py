"""The program of each guide in ``docs/integrations`` runs."""

import subprocess
import sys

import pytest

from tests.docs.blocks import INTEGRATION_PAGES, PROGRAM, files_of, name, save_files

pytestmark = pytest.mark.processes


@pytest.mark.parametrize(
    "page", [page for page in INTEGRATION_PAGES if PROGRAM in files_of(page)], ids=name
)
def test_the_program_of_the_guide_runs(page, tmp_path):
    """The page's Python blocks run as one program, and print its first ``text`` block, if any."""
    save_files(page, tmp_path)
    done = subprocess.run(
        [sys.executable, PROGRAM], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    expected = page.read_text().partition("```text\n")[2].partition("```")[0]
    assert expected in done.stdout
