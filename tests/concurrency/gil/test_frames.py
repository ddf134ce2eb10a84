"""The watch looks at the frames of other threads, and must not keep them."""

import gc
import weakref

from flowactor.concurrency.gil import watch


class Document:
    """Stands for a large value in a local variable."""


def test_looking_at_threads_keeps_none_of_their_variables():
    """They are freed when their function returns, without a garbage collection."""

    def work():
        document = Document()
        watch._GilWatch()._trace_busy_threads(0, exempts=False)
        return weakref.ref(document)

    gc.disable()
    try:
        assert work()() is None
    finally:
        gc.enable()
