"""A token file in which the name of each role is also its token."""

from pathlib import Path

from flowactor.security import Account, Role, Tokens


def token_file(folder: Path) -> Path:
    roles = (Role.READER, Role.OPERATOR, Role.ADMIN, Role.WORKER)
    path = folder / "tokens"
    path.write_text("".join(Tokens.line_of(x.value, Account(x.value, x)) for x in roles))
    return path
