"""``@fact``: ``attrs.frozen`` for flowactor's own classes that are made for each operation.

Only the type checker enforces that their fields do not change. Enforcing it at run time makes the
constructor three times as slow. Classes that users get stay ``frozen``.
"""

from typing import TYPE_CHECKING

import attrs

__all__ = ["fact"]

if TYPE_CHECKING:
    from attrs import frozen as fact
else:
    fact = attrs.define(unsafe_hash=True, on_setattr=attrs.setters.NO_OP)
