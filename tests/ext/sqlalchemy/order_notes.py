"""A workflow that collects notes, and helpers that send them through the outbox."""

from sqlalchemy.orm import Session

import flowactor as fa
from tests.waiting import until


@fa.workflow
class Order:
    def __init__(self):
        self.notes, self.promise = [], None

    async def run(self) -> str:
        self.promise = fa.promise(str)
        return await self.promise

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text + fa.current_context().get("tenant", ""))

    @fa.query
    def seen(self) -> list[str]:
        return self.notes

    @fa.query
    def token(self) -> str:
        return self.promise.token


def note(workflow_id, text):
    return fa.Message.signal(workflow_id, Order.note, text)


def write(shop, *rows, commit=True):
    """A string is the id of an order to start."""
    with Session(shop.engine) as session:
        for row in rows:
            if isinstance(row, str):
                shop.db.start(session, fa.call(Order.run), id=row)
            else:
                shop.db.send(session, row)
        return session.commit() if commit else session.rollback()


def relay(client, shop):
    """Run the relay now, and return the ids of the messages that are left."""
    client.execute(shop.db.relay.run)
    return shop.column(shop.db.messages.c.id)


def notes(client, workflow_id, count):
    run = client.get_handle(workflow_id)
    return until(lambda: len(found := run.query(Order.seen)) >= count and found)
