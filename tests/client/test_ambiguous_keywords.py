"""A keyword that names both an option and a parameter is never dropped silently."""

import pytest

import flowactor as fa
from tests.workflow.driver import Driver

BOTH = "is both a parameter of .* and an option"


@fa.workflow
async def remind_all(id: str | None = "all", timeout: float | None = 30, data: str = "") -> str:  # noqa: A002
    return f"{id} {timeout}{data}"


@pytest.mark.long
def test_the_starts_of_a_client(tmp_path):
    """A start without any argument is refused. Others keep meaning the option, with a warning."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([remind_all]), config) as node:
        client = node.client
        for start in (client.start, client.execute):
            for keywords in ({"id": "acme"}, {"id": None}, {"timeout": 0}):
                with pytest.raises(TypeError, match=BOTH):
                    start(remind_all, **keywords)
        with pytest.warns(RuntimeWarning, match=BOTH) as caught:
            assert client.execute(remind_all, "acme", timeout=None) == "acme 30"
        assert caught[0].filename == __file__
        with pytest.warns(RuntimeWarning, match=BOTH):
            assert client.start("remind_all", id="by name").id == "by name"
        with pytest.warns(RuntimeWarning, match=BOTH):
            client.debounce(remind_all, id="acme", quiet=1)
        assert client.execute(remind_all, "acme", id="first") == "acme 30"
        assert client.execute(fa.call(remind_all, id="acme"), id="second") == "acme 30"


def test_calls_and_scripts(tmp_path):
    """``fa.run`` has further options, such as ``data``."""
    with pytest.raises(TypeError, match=BOTH):
        fa.call(remind_all, timeout=5)
    with pytest.raises(TypeError, match=BOTH):
        fa.run(remind_all, data=str(tmp_path))


def test_children(caplog):
    """A run of level 9 still starts its child, so that its history replays."""

    @fa.workflow
    async def parent() -> None:
        await fa.start_child(remind_all, id="acme")

    with pytest.raises(TypeError, match=BOTH):
        Driver(parent).result()
    assert Driver(parent, level=9).history[0].commands[0].target == "acme"
    assert "'id' is both a parameter" in caplog.text
