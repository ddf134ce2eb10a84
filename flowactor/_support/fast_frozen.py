"""Makes the engine's immutable objects cheap to create, with a faster form of ``attrs.frozen``.

Only the type checker enforces that their fields do not change. Enforcing it at run time makes the
constructor three times as slow. Classes that users see stay ``frozen``.
"""

from typing import TYPE_CHECKING

import attrs

from flowactor._support.lazy_classes import LazyDecorator

__all__ = ["fast_frozen"]

if TYPE_CHECKING:
    from attrs import frozen as fast_frozen
else:
    fast_frozen = LazyDecorator(attrs.define(unsafe_hash=True, on_setattr=attrs.setters.NO_OP))
