"""Ids with a lone surrogate, which ``os.listdir`` and ``json.loads`` can produce."""

import pytest

import flowactor as fa

BAD = "order-\udcff"


@fa.step
def ship() -> None: ...


@fa.workflow
class Order:
    async def run(self) -> None:
        await ship()

    @fa.update
    async def change(self) -> None: ...


@fa.actor
class Cart:
    @fa.signal
    def empty(self) -> None: ...


CALLS = {
    "start": lambda client: client.start(Order.run, id=BAD),
    "type": lambda client: client.start(BAD),
    "debounce": lambda client: client.debounce(Order.run, id=BAD, quiet=1),
    "result": lambda client: client.get_handle(BAD).result(),
    "run id": lambda client: client.get_handle("good", BAD).describe(),
    "cancel": lambda client: client.get_handle(BAD).cancel(),
    "update id": lambda client: client.get_handle("good").update(Order.change, id=BAD),
    "note": lambda client: client.get_handle("good").pause(BAD),
    "fork": lambda client: client.get_handle("good").fork(before="ship", id=BAD),
    "actor": lambda client: client.get_actor(Cart, BAD).signal(Cart.empty),
    "variable": lambda client: client.variable(BAD, int).set(1),
    "prefix": lambda client: client.select(id_prefix=BAD).count(),
    "selected type": lambda client: client.select(type=BAD).count(),
    "bulk": lambda client: client.get_bulk(BAD).report(),
}


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    config = fa.NodeConfig(data=tmp_path_factory.mktemp("n"), listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Order, Cart]), config) as node, fa.sync.connect(node.address) as far:
        node.client.execute(Order.run, id="good")
        yield node.client, far


@pytest.mark.parametrize("call", CALLS)
def test_an_id_that_is_not_unicode_is_invalid_input(clients, call):
    """The client of a node and one over the network both refuse it, and keep working."""
    for client in clients:
        with pytest.raises(fa.InvalidInput, match="udcff"):
            CALLS[call](client)
        assert client.get_handle("good").result() is None
