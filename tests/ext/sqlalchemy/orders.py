"""Starts several clusters on one database, and shows which of them gets an order."""

import flowactor as fa


def node_of(shop, name, *workflows, db=None, **options):
    is_new = not (shop.folder / name).exists()
    config = fa.NodeConfig(data=shop.folder / name, listen="127.0.0.1:0", bootstrap=is_new)
    return fa.sync.Node(fa.App([*workflows, (db or shop.db).relay], **options), config)


@fa.workflow
async def ship() -> None:
    pass


def relayed(node, shop, order, *arguments):
    """Place an order, run the relay, and return all orders of this cluster."""
    with shop.engine.begin() as connection:
        shop.db.start(connection, fa.call(ship), id=order)
    node.client.execute(shop.db.relay.run, *arguments)
    return "".join(sorted(run.workflow_id for run in node.client.select(type=ship)))
