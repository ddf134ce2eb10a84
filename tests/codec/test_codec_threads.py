"""Several threads encode and decode values of a type for the first time."""

import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from threading import Barrier
from typing import Any

import pytest

from flowactor.codec.payloads.api import decode_payload, encode_payload

THREADS = 6


@pytest.fixture
def eager_switches():
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


@pytest.mark.long
@pytest.mark.usefixtures("eager_switches")
def test_threads_may_share_new_types():
    """Each thread gets its value back, as tuple, dict and member of a union."""
    barrier = Barrier(THREADS)

    def use(hint: Any, value: Any) -> Any:
        barrier.wait()
        return decode_payload(encode_payload(value, hint, "value"), hint, "value")

    with ThreadPoolExecutor(THREADS) as threads:
        for number in range(30):
            item = make_dataclass(f"Item{number}", [("size", int)])
            for hint, value in (
                (tuple[item, int], (item(1), 2)),
                (dict[str, item], {"a": item(1)}),
                (item | int | None, item(1)),
            ):
                uses = [threads.submit(use, hint, value) for _ in range(THREADS)]
                assert [done.result() for done in uses] == [value] * THREADS
