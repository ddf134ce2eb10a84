"""The parts of the state machine that requests call in ``apply``.

A client creates requests but never applies them, so these modules are imported on first use.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.machine import notices
    from flowactor.machine.execution import advance, holds, steps
else:
    import_on_first_use()

__all__ = ["advance", "holds", "notices", "steps"]
