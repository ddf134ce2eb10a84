"""The queue behind the log, the audit file, spans and ``on_event`` loses nothing in silence."""

import asyncio
import threading
from queue import SimpleQueue

from flowactor.observability.background import BackgroundQueue


def test_a_loss_is_told_although_nothing_follows(monkeypatch):
    """Otherwise an audit log would look complete."""
    monkeypatch.setattr("flowactor.observability.background.LOGGED_EVENTS_MAX", 2)
    go_on, handled, lost = threading.Event(), [], []
    queue = BackgroundQueue("test", lambda item: (go_on.wait(), handled.append(item)), lost.append)
    for item in range(10):
        queue.put(item)
    go_on.set()
    queue.close()
    assert lost
    assert len(handled) + sum(lost) == 10


def test_an_error_costs_only_its_item(capsys):
    """Filters and handlers of ``logging`` may raise anything."""
    handled = SimpleQueue()

    def handle(item):
        if item == 1:
            raise asyncio.CancelledError
        handled.put(item)

    queue = BackgroundQueue("test", handle, handled.put)
    queue.put(1)
    queue.put(2)
    assert handled.get(timeout=10) == 2
    queue.close()
    assert "CancelledError" in capsys.readouterr().err


def test_items_wait_while_the_system_has_no_threads(monkeypatch):
    """The sender is the engine, which an error would end."""

    def refuse(_):
        raise RuntimeError("can't start new thread")

    handled = []
    queue = BackgroundQueue("test", handled.append, handled.append)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        queue.put("a")
    queue.put("b")
    queue.close()
    assert handled == ["a", "b"]
