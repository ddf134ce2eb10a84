"""Transactional steps on a worker."""

import flowactor as fa
from tests.ext.sqlalchemy.shop import ONE_ATTEMPT, Receipt, write


def test_a_worker_does_not_repeat_a_write_in_a_fork(small_shop):
    """The original key reaches the worker, and its step can use the client."""
    shop = small_shop

    def fail_in_origin(receipt):
        info = fa.step_info()
        run = fa.sync.step_client().get_handle(info.workflow_id).describe()
        if run.repair.forked_from is None:
            raise ConnectionError("lost after the commit")
        return receipt

    book = fa.step(on="db", retry=ONE_ATTEMPT)(shop.then(fail_in_origin, shop.once(write)))
    config = fa.NodeConfig(data=shop.folder / "node", listen="127.0.0.1:0", bootstrap=True)
    app = fa.App([book])
    with fa.sync.Node(app, config) as node, fa.sync.Worker(app, node.address):
        run = node.client.start(book.run, "debit")
        assert run.wait().status is fa.RunStatus.FAILED
        assert run.fork().result() == Receipt(1, 1)
    assert shop.entries() == ["debit"]
