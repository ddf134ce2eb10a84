"""The exceptions that unwind workflow code. ``engine.tasks`` decides which tasks are cancelled."""


class Cancelled(BaseException):
    """Raised in code whose scope was cancelled. Clean up if needed, then let it propagate.

    ``except asyncio.CancelledError`` catches it too.

    Cleanup code has a limited time. If the cluster is down or its only node is stopping when that
    time runs out, the cleanup gets its time again, also after the timeout of a run. A signal with
    ``start=`` waits for a run that is timing out, and then starts a new run.

    Cleanup code waits for cancelled steps before its first call. After the error of ``fail_after``
    or of a parallel call, that applies to ``finally`` blocks, context managers, and ``except``
    blocks that end with ``raise``.

    Attributes:
        reason: the string passed to ``cancel``, or ``"deadline"``.
    """

    # The scope in which it was raised. A slot keeps it out of copies and recorded failures.
    __slots__ = ("_scope",)
    _scope: object

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason or "cancelled")
        self.reason = reason


class ContinuedAsNew(BaseException):
    """Leaves ``run`` after ``continue_as_new``. Like ``Cancelled``, it must not be caught."""
