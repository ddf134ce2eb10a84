"""Rewords the error of a refused form, so that it names the form's fields.

The client's messages are written for programmers, and name arguments such as ``before=``.
"""

import re
from typing import Final

_QUOTED: Final = "'[^']*'|\"[^\"]*\""
_PHRASES: Final = {
    "with despite_parent=True (--despite-parent)": (
        "with “Retry even if the parent has continued without this work”"
    ),
    'matching="arguments"': "“Match finished calls by arguments alone”",
    'keys="keep"': "“Keep the keys”",
    'keys="new"': "“Use new keys”",
    ", or --repair on the command line": "",
    "rate_per_key": "“Rate per key”",
    "per_key": "“Per key”",
}
_ARGUMENTS: Final = {"before": "“Before step”", "repair": "“Repair step”"}
_PROGRAMMERS_WORDS: Final = re.compile(
    rf"(?P<phrase>{'|'.join(map(re.escape, _PHRASES))})"
    rf"|\b(?P<argument>{'|'.join(_ARGUMENTS)})=(?P<value>{_QUOTED})?"
    rf"|(?<!\w)(?:{_QUOTED})"  # what the user has typed stays as it is
)


def in_form_words(message: str) -> str:
    """Replace the names of arguments with the labels of their fields."""

    def label(found: re.Match[str]) -> str:
        if found["phrase"]:
            return _PHRASES[found["phrase"]]
        if found["argument"]:
            value = f" set to {found['value']}" if found["value"] else ""
            return _ARGUMENTS[found["argument"]] + value
        return found[0]

    return _PROGRAMMERS_WORDS.sub(label, message)
