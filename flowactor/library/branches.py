"""A nursery for the library's own concurrency, which hides exception groups from users."""

from types import TracebackType
from typing import Final

from flowactor.workflow import Nursery, open_nursery


class Branches:
    """Like ``fa.open_nursery()``, but raises the first error instead of an exception group.

    The type that users catch then does not depend on whether another branch failed at the same
    moment.
    """

    def __init__(self) -> None:
        self._nursery: Final = open_nursery()

    async def __aenter__(self) -> Nursery:
        return await self._nursery.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        try:
            return await self._nursery.__aexit__(kind, error, traceback)
        except BaseExceptionGroup as group:
            if len(group.exceptions) > 1 and not isinstance(group, ExceptionGroup):
                raise  # the run is cancelled, too
            single: BaseException = group.exceptions[0]
        # Raising here would overwrite the error's ``__context__``, so it is restored afterwards.
        # Deleting the locals avoids a reference cycle through the traceback.
        context = single.__context__
        try:
            raise single
        finally:
            single.__context__ = context
            del single, context, error
