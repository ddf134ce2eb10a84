"""Tasks take the hints and values that applications with Pydantic and asyncpg use everywhere."""

from datetime import UTC, date, datetime
from ipaddress import ip_address
from typing import Annotated, Any, Optional
from uuid import UUID

import pydantic
import pytest
from pydantic import AwareDatetime, EmailStr, IPvAnyAddress, PastDate, SecretStr

import flowactor as fa
from flowactor.codec.payloads.api import encode_payload
from flowactor.levels import LIBRARY_VALUES
from tests.tasks.conftest import running

at_once = pytest.mark.usefixtures("flowactor_tasks_at_once")

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)
KEY = UUID(int=7)


class Invitation(pydantic.BaseModel):
    sent: AwareDatetime
    password: SecretStr


class Moment(datetime):
    """Like the classes of Pendulum and pandas."""


def echo_task(hint):
    def echo(value):
        return value

    echo.__annotations__ = {"value": hint, "return": hint}
    return fa.App().task(echo)


@pytest.fixture
def row_key():
    """A UUID as asyncpg returns it from every query."""
    return pytest.importorskip("asyncpg.pgproto.pgproto").UUID(str(KEY))


@at_once
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (EmailStr, "ada@example.com"),
        (EmailStr | None, "ada@example.com"),
        (Optional[list[EmailStr]], ["ada@example.com"]),  # noqa: UP045  # users write both
        (dict[str, Annotated[AwareDatetime, "when"]], {"sent": NOON}),
        (tuple[PastDate, ...], (date(2000, 1, 1),)),
        (IPvAnyAddress, ip_address("::1")),
    ],
)
def test_a_validating_hint_stands_for_its_values(hint, value):
    """This holds for arguments and results."""
    assert echo_task(hint).enqueue(value).result() == value


@at_once
def test_a_validating_hint_refuses_other_types():
    """It is not simply ignored."""
    with pytest.raises(fa.InvalidInput, match="expected str, got 5"):
        echo_task(EmailStr).enqueue(5)


@at_once
@pytest.mark.parametrize("hint", [Any, dict, dict[str, Any]])
def test_a_uuid_of_asyncpg_needs_no_hint(hint, row_key):
    """A task that returns the id of its new row must not fail after its commit."""
    (returned,) = echo_task(hint).enqueue({"id": row_key}).result().values()
    assert (type(returned), returned) == (UUID, KEY)


def test_a_node_stores_every_result_that_fits_its_hint(tmp_path):
    """The task has done its work, so it must not fail where a step would not."""
    app = fa.App()

    @app.task
    def finish() -> dict[str, datetime]:
        return {"at": Moment(2030, 1, 2, 12, tzinfo=UTC)}

    @app.task
    def invite(to: list[EmailStr]) -> EmailStr:
        return to[0]

    with running(app, tmp_path):
        assert finish.enqueue().result() == {"at": NOON}
        assert invite.enqueue(["ada@example.com"]).result() == "ada@example.com"


@at_once
def test_the_error_names_the_field_that_cannot_be_stored():
    """An earlier field with a validating hint is not blamed."""
    with pytest.raises(fa.InvalidInput, match=r"\.password: .*SecretStr cannot be stored"):
        echo_task(Invitation).enqueue(Invitation(sent=NOON, password="x"))


def test_older_runs_keep_their_errors(row_key):
    """Their histories may contain them."""
    with pytest.raises(fa.InvalidInput, match="expected a value that can be stored"):
        encode_payload(row_key, Any, "key", level=LIBRARY_VALUES - 1)
    with pytest.raises(fa.InvalidInput, match=r"\.sent: expected"):
        encode_payload(Invitation(sent=NOON, password="x"), Any, "x", level=LIBRARY_VALUES - 1)
