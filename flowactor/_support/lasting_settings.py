"""The settings that flowactor itself has given to a PostgreSQL session.

The reset between two steps applies them again in its own round trip, so that the next step need not
pay for one.
"""

from typing import Any, Final
from weakref import WeakKeyDictionary

LASTING_SETTINGS: Final = WeakKeyDictionary[Any, dict[str, str]]()
"""For the connection of a driver, the values of these settings by name."""
