"""Puts users' names into the commands that flowactor suggests."""

import shlex


def last_argument(name: str) -> str:
    """Quote the last argument of a command, so that it is not split, expanded or taken for an
    option.
    """
    return f"-- {shlex.quote(name)}" if name.startswith("-") else shlex.quote(name)
