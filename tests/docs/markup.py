"""A pattern that finds the code in a Markdown page."""

import re

CODE = re.compile(r"^ *```.*?^ *```$|`[^`]*`", re.DOTALL | re.MULTILINE)
"""In code, ``Table[Note]("notes")`` is not a link."""
