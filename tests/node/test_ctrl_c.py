"""One press of Ctrl-C may arrive twice, as under ``uv run``. That does not abort a drain."""

import asyncio
import faulthandler
import math
import signal
import threading
from contextlib import suppress

import pytest
import trio

import flowactor as fa
from flowactor.concurrency.bridge import interrupts
from tests.waiting import until

pytestmark = pytest.mark.long

BEGAN, MAY_END = threading.Event(), threading.Event()
ATTEMPTS = []


@fa.step
def work() -> None:
    ATTEMPTS.append(fa.step_info().attempt)
    BEGAN.set()
    MAY_END.wait(60)


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setattr(interrupts, "_ECHO_SECONDS", math.inf)
    ATTEMPTS.clear()
    BEGAN.clear()
    MAY_END.clear()
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, drain=60)
    MAY_END.set()
    assert signal.signal(signal.SIGINT, previous) is signal.default_int_handler


def interrupt_the_drain(caplog, *, ends_step=True):
    """Start a thread that sends SIGINT once the node waits for its step."""
    caplog.set_level("INFO", "flowactor")

    def interrupt():
        until(lambda: "stopping: waiting" in caplog.text)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        if ends_step:
            MAY_END.set()

    threading.Thread(target=interrupt, daemon=True).start()


def attempts_after_a_restart(config):
    MAY_END.set()
    with fa.sync.Node(fa.App([work]), config) as node:
        node.client.get_handle("job").result(60)
    return ATTEMPTS


def run_until(config, end):
    with fa.sync.Node(fa.App([work]), config) as node:
        node.client.start(work.run, id="job")
        assert BEGAN.wait(60)
        end()


def press_ctrl_c():
    signal.raise_signal(signal.SIGINT)


@pytest.mark.parametrize("loop", ["none", "asyncio", "trio"])
def test_a_copy_of_ctrl_c_does_not_abort_the_drain(config, caplog, loop):
    """The step's result is recorded, and the program still ends."""

    async def main(sleep):
        async with fa.Node(fa.App([work]), config) as node:
            await node.client.start(work.run, id="job")
            assert BEGAN.wait(60)
            press_ctrl_c()
            await sleep(60)

    run = {
        "none": lambda: run_until(config, press_ctrl_c),
        "asyncio": lambda: asyncio.run(main(asyncio.sleep)),
        "trio": lambda: trio.run(main, trio.sleep),
    }[loop]
    interrupt_the_drain(caplog)
    with pytest.raises(KeyboardInterrupt) as raised:
        run()
    assert not isinstance(raised.value.__context__, KeyboardInterrupt)
    assert attempts_after_a_restart(config) == [1]


def test_a_first_ctrl_c_is_only_postponed(config, caplog):
    """The block has ended by itself, so the program has not seen this one yet."""
    interrupt_the_drain(caplog)
    with pytest.raises(KeyboardInterrupt):
        run_until(config, lambda: None)
    assert attempts_after_a_restart(config) == [1]


def test_a_later_ctrl_c_aborts_the_drain(config, caplog, monkeypatch):
    """The step runs again after a restart."""
    monkeypatch.setattr(interrupts, "_ECHO_SECONDS", 0)
    interrupt_the_drain(caplog, ends_step=False)
    with suppress(KeyboardInterrupt):
        run_until(config, press_ctrl_c)
    assert attempts_after_a_restart(config) == [1, 2]


def test_a_handler_that_c_code_has_installed_survives_the_stop(config, tmp_path):
    """Python does not know such a handler. Without its own, uWSGI could not stop its worker."""
    with (tmp_path / "stacks").open("w") as stacks:
        faulthandler.register(signal.SIGINT, stacks, all_threads=False)
        try:
            with fa.sync.Node(fa.App([work]), config):
                pass
            with suppress(KeyboardInterrupt):
                press_ctrl_c()
        finally:
            faulthandler.unregister(signal.SIGINT)
    assert "press_ctrl_c" in (tmp_path / "stacks").read_text()
