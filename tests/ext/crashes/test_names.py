"""The name of a stand-in tells what its call does, and which files belong to the test suite."""

import pytest

from flowactor.testing.crashes.effects import user_line
from flowactor.testing.crashes.mock_effects import kind_of
from flowactor.testing.crashes.sources import is_test_file

NAMES = {
    "reads": (
        "get_user stripe.Customer.retrieve Client logger.info time.sleep find_charges aget"
        " stub.GetUser stripe.Charge print console.print set_progress load_user"
    ),
    "adds": (
        "send stripe.Charge.create sendMessage chat_postMessage fake_send_email charge_card refund"
        " email_user bulk_create task.delay apply_async put_events asend stub.SendEmail"
        " PaymentsStub().Charge"
    ),
    "overwrites": "put_object delete cache.set upload_file",
    "changes": "save update_contact session.commit",
    "unknown": (
        "render_email calculate_charge charge_status create_engine statsd.increment process"
        " find_and_archive send_once mock printer.print send_weekly_progress mark_in_progress"
        " load_table_from_json"
    ),
}


@pytest.mark.parametrize("kind", NAMES)
def test_kinds_of_call(kind):
    """Only a name that clearly adds something can fail a test by being repeated."""
    assert {name: kind_of(name) for name in NAMES[kind].split()} == dict.fromkeys(
        NAMES[kind].split(), kind
    )


def test_the_script_of_pytest_is_not_the_users_code():
    """The stack of an asyncio task does not have the step, so it is searched to its end."""
    assert user_line().rpartition(":")[0] == __file__


def test_files_of_the_test_suite(tmp_path):
    """A sample app inside the suite is not a part of it, but its fakes are."""
    (tmp_path / "sample_tests").mkdir()
    (tmp_path / "sample_tests/models.py").touch()
    inside = "conftest tests/helpers shop/test_pay shop/fakes sample_tests/fake_gateway"
    outside = "shop/jobs shop/latest sample_tests/services site-packages/library/testing"
    assert all(is_test_file(f"{tmp_path}/{name}.py") for name in inside.split())
    assert not any(is_test_file(f"{tmp_path}/{name}.py") for name in outside.split())
