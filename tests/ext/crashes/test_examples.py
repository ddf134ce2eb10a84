"""The examples pass the crash test, and fail it with a planted bug."""

import shutil

import pytest

from tests.docs.blocks import DOCS

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]


def plant(path, right, wrong):
    assert right in path.read_text()
    path.write_text(path.read_text().replace(right, wrong))


@pytest.mark.parametrize("kind", ["TestCase", "TransactionTestCase"])
def test_the_django_shop(crash_test, tmp_path, kind):
    """In a ``TestCase``, steps never really commit."""
    shutil.copytree(DOCS / "examples/django_shop", tmp_path, dirs_exist_ok=True)
    plant(tmp_path / "store/tests.py", "TestCase", kind)
    words = ("--ds", "store.settings", "store/tests.py", "-k", "approved")
    passed = crash_test("--crash-test", *words, plugins=["django"])
    assert (passed.failed, len(passed.names)) == ({}, 1), passed.output
    assert "crash points tested in 4 steps\n" in passed.output
    plant(tmp_path / "store/workflows.py", "@once  # a crash never books the payment twice\n", "")
    [report] = crash_test("--crash-point", "pay:1", *words, plugins=["django"]).failed.values()
    assert report.startswith("crash in step `pay` after the commit to store_payment (store/work")
    assert "store_payment has 2 rows instead of 1" in report


def test_the_agent(crash_test, tmp_path):
    """The test's own assertion does not notice the second refund."""
    shutil.copytree(DOCS / "examples/agent", tmp_path, dirs_exist_ok=True)
    passed = crash_test("--crash-test")
    assert (passed.failed, len(passed.names)) == ({}, 1), passed.output
    assert "not checked" not in passed.output
    plant(tmp_path / "refunds.py", "= fa.step_info().idempotency_key", "= None")
    [report] = crash_test("--crash-test").failed.values()
    assert "refunds has 2 rows instead of 1" in report
    assert "the test failed" not in report
