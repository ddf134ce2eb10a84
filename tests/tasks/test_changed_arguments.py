"""A task never runs without a field of its arguments, unless the code declares it as removed."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.codec.edited_classes import deployed

PROGRAM = """
import dataclasses
import attrs, pydantic
import flowactor as fa

app = fa.App()

{declaration}
{head}
    to: str
    {field}

@app.task
def send(mail{hint}) -> str:
    return repr(mail)
"""
MODEL = "class Mail(pydantic.BaseModel):"
HEADS = [MODEL, "@dataclasses.dataclass\nclass Mail:", "@attrs.define\nclass Mail:"]
DRY_RUN = "dry_run: bool = False"


@pytest.fixture
def version(monkeypatch):
    def deploy(field="", head=MODEL, hint=": list[Mail]", declaration=""):
        source = PROGRAM.format(field=field, head=head, hint=hint, declaration=declaration)
        return deployed(source, monkeypatch)

    return deploy


def arguments_of(code, **fields):
    return code.send.arguments.encode([[code.Mail(to="ada", **fields)]], {})


@pytest.mark.parametrize("head", HEADS)
@pytest.mark.parametrize("hint", [": list[Mail]", ": list[Mail] | None", ""])
@pytest.mark.parametrize("other_field", ["", "is_test: bool = False"])
def test_an_unknown_field_is_refused(version, head, hint, other_field):
    """It may be new, or have been renamed."""
    data = arguments_of(version(DRY_RUN, head, hint), dry_run=True)
    with pytest.raises(fa.InvalidInput, match="dry_run"):
        version(other_field, head, hint).send.arguments.decode(data)


@pytest.mark.parametrize("head", HEADS)
def test_added_and_declared_fields_are_accepted(version, head):
    """Waiting tasks get the default of a new field, and follow ``fa.changed``."""
    without = arguments_of(version(head=head))
    data = arguments_of(version(DRY_RUN, head), dry_run=True)
    code = version(DRY_RUN, head)
    assert code.send.arguments.decode(without) == (([code.Mail(to="ada")],), {})
    code = version(head=head, declaration='@fa.changed(removed=["dry_run"])')
    assert code.send.arguments.decode(data) == (([code.Mail(to="ada")],), {})
    renamed = '@fa.changed(renamed={"dry_run": "is_test"})'
    code = version("is_test: bool = False", head, declaration=renamed)
    assert code.send.arguments.decode(data) == (([code.Mail(to="ada", is_test=True)],), {})


async def test_a_task_waits_for_a_node_that_has_its_field(version, tmp_path, autojump_clock):
    """The web servers were deployed first. The old code would send the mail for real."""
    new = version(DRY_RUN)
    call = fa.call(new.send, [new.Mail(to="ada", dry_run=True)])
    async with cluster(tmp_path, version().app, 1) as c:
        task_id = (await c.client(1).start(call)).id
        await trio.sleep(5)
        assert await c.client(1).search("status=parked").count() == 1
        await c.stop(1)
        await c.start(1, app=version(DRY_RUN).app)
        await c.settle()
        await trio.sleep(2)
        assert await c.client(1).get_handle(task_id).result() == "[Mail(to='ada', dry_run=True)]"
