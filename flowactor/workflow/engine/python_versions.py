"""Explains a mismatch that may come from an upgrade of Python, and not from a change of the code.

Each activation records the version that ran it, because a run can outlive several upgrades.
"""

import sys
from typing import Final

PYTHON: Final = sys.version_info.minor
"""The minor version that activations record in ``Advance.python``: 12 for Python 3.12."""


def python_advice(recorded: int) -> str:
    """Return a hint if ``recorded`` is another minor version, or else "". 0 means unknown."""
    if recorded in (0, PYTHON):
        return ""
    return (
        f"This part of the history was recorded with Python 3.{recorded}, and this process runs"
        f" Python 3.{PYTHON}. Some results differ between versions, such as sum() of floats and"
        " error messages. If the code has not changed, start a node with Python"
        f" 3.{recorded} and let the run finish there."
    )
