"""Recognizes tools that run a command in their own process, and cannot be started twice."""

import sys
from typing import Final

_TOOLS: Final = {"pydevd": "a debugger", "memray.commands": "Memray"}
"""Maps a module that only the tool imports to the tool's name. debugpy and PyCharm use pydevd."""


def wrapping_tool() -> str | None:
    """The name of such a tool, if it runs this process. Repeating the command line would start it
    again, and it would find its port or its output file taken.
    """
    return next((name for module, name in _TOOLS.items() if module in sys.modules), None)
