"""The shop of the guide."""

import shutil
import subprocess
import sys

import pytest

from tests.docs.blocks import DOCS

pytestmark = pytest.mark.processes


def test_the_shop_passes_its_own_tests_and_has_all_migrations(tmp_path):
    """This includes flowactor's migrations."""
    folder = shutil.copytree(DOCS / "examples/django_shop", tmp_path / "shop")
    for words in (["makemigrations", "--check", "--dry-run"], ["test"]):
        command = [sys.executable, "manage.py", *words]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 2 tests" in done.stderr
    assert "identified no issues" in done.stdout + done.stderr


def test_the_guide_shows_the_files_of_the_shop():
    """So they are tested as they are printed."""
    guide = (DOCS / "integrations/django.md").read_text()
    for name in ("workflows.py", "views.py"):
        assert (DOCS / "examples/django_shop/store" / name).read_text() in guide
