"""Creates and verifies tokens, the secrets with which callers prove their account.

A file of tokens has a line of JSON for each::

    {"name": "alice", "role": "operator", "types": ["ProcessOrder"], "sha256": "9f86d0..."}

It holds no secrets, only their hashes. A token has 256 random bits, so nobody can guess it from its
hash, however fast the hash is. To revoke a token, delete its line or put ``#`` before it.
"""

import hmac
import json
import os
import re
from codecs import BOM_UTF16_BE
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor._support.text import UNDECODABLE, decode_text
from flowactor.errors import ConfigurationError, FlowactorError
from flowactor.security.accounts import Account, Role
from flowactor.security.files import FileState, file_state

PREFIX: Final = "flowactor_"
"""Programs that look for leaked secrets find tokens by it."""
TOKEN_BYTES: Final = 32
_FIELDS: Final = {"name", "role", "types", "sha256"}
_SECRET: Final = re.compile(rf"{PREFIX}[0-9a-f]{{8,}}|[0-9a-f]{{32}}(_|%5[Ff])[\w%-]*")
"""The token of an account or of a promise, even if its end is cut off. A promise's token begins
with 32 hexadecimal digits and an underscore, which a URL may spell ``%5F``.
"""


def without_tokens(text: str) -> str:
    """A caller's text, such as the path of a URL, in a form that may be logged."""
    return _SECRET.sub("{token}", text)


def new_token(random_hex: str) -> str:
    """A token of ``TOKEN_BYTES`` random bytes, given as hexadecimal digits."""
    if len(random_hex) != 2 * TOKEN_BYTES:
        raise AssertionError("too little randomness for a secret")
    return PREFIX + random_hex


def _digest(token: str) -> str:
    return sha256(token.encode(errors="surrogatepass")).hexdigest()


@frozen
class Tokens:
    """The tokens of a file.

    Attributes:
        known: the hash and the account of each valid line.
        problems: what is wrong with each invalid line. Such a line grants nothing.
    """

    known: tuple[tuple[str, Account], ...] = ()
    problems: tuple[str, ...] = ()

    @classmethod
    def parse(cls, data: bytes, where: str = "tokens") -> "Tokens":
        """Read the contents of a file. ``where`` names the file in ``problems``."""
        known, problems = [], []
        for number, whole in enumerate(decode_text(data, "replace").splitlines(), 1):
            line = whole.removeprefix("\ufeff").strip()  # joined files have several marks
            if line and not line.startswith("#"):
                try:
                    known.append(_parse_line(line, f"{where}:{number}"))
                except ConfigurationError as error:
                    problems.append(str(error))
        return cls(tuple(known), tuple(problems))

    @staticmethod
    def line_of(token: str, account: Account) -> str:
        """The line for a new token, including the newline."""
        value = {
            "name": account.name,
            "role": account.role.value,
            "types": list(account.types),
            "sha256": _digest(token),
        }
        return json.dumps(value) + "\n"

    def find(self, token: str) -> Account | None:
        """The account of a token, or None. Takes equally long for every wrong token."""
        given = _digest(token)
        found = None
        for digest, account in self.known:
            if hmac.compare_digest(digest, given):
                found = account
        return found


def _parse_line(line: str, where: str) -> tuple[str, Account]:
    if UNDECODABLE in line:
        raise ConfigurationError(f"{where} is not UTF-8. Save the file as UTF-8")
    try:
        value = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(f"{where} is not JSON: {error}") from error
    # These are subset tests: all required fields, and no unknown ones.
    if not isinstance(value, dict) or not {"name", "role", "sha256"} <= value.keys() <= _FIELDS:
        raise ConfigurationError(f"{where} must have name, role, sha256, and optionally types")
    name, role, digest, types = (value.get(key) for key in ("name", "role", "sha256", "types"))
    if not (isinstance(name, str) and isinstance(role, str) and _is_digest(digest)):
        raise ConfigurationError(
            f"{where}: name and role must be strings, and sha256 must be 64 hexadecimal digits"
        )
    if not _are_texts(value.get("types", [])):
        raise ConfigurationError(f"{where}: types must be a list of workflow types")
    try:
        account = Account(name, Role.parse(role), tuple(types or ()))
    except FlowactorError as error:
        raise ConfigurationError(f"{where}: {error}") from error
    if account.role is Role.NODE:
        raise ConfigurationError(
            f"{where}: a token cannot have the role node, which needs a certificate"
        )
    return str(digest), account


def _is_digest(value: object) -> bool:
    return isinstance(value, str) and len(value) == 64 and not set(value) - set("0123456789abcdef")


def _are_texts(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)


class TokenFile:
    """The tokens in a file, which is read again when it has changed. For any thread.

    Only a valid line grants rights. So a mistake in one line neither locks out the others, nor
    keeps a token alive whose line was deleted. The same rule applies at the start and after a
    change, so an edit that a running node tolerates never prevents its restart.

    Args:
        report: called with what is wrong with the file, at the start and after each change.

    Raises:
        ConfigurationError: the file cannot be read at the start, which suggests a wrong path.
    """

    def __init__(self, path: Path, report: Callable[[str], None] = lambda _: None) -> None:
        self.path: Final = path
        self._report: Final = report
        # The state of the file (None if it could not be read) and its tokens. They are replaced as
        # one tuple, so that other threads always see a matching pair.
        self._read: tuple[FileState | None, Tokens] = (None, Tokens())
        self._refresh()

    def _refresh(self) -> None:
        """Read the file if it has changed. Raises ``ConfigurationError`` if it cannot be read."""
        state = file_state(self.path)
        last_state, _ = self._read
        if state == last_state:
            return
        try:
            tokens = Tokens.parse(self.path.read_bytes(), str(self.path))
        except OSError as error:
            raise ConfigurationError(
                f"the tokens in {self.path} cannot be read: {error.strerror}"
            ) from error
        self._read = (state, tokens)
        if tokens.problems:
            first, *others = tokens.problems
            ignored = f"This line and {len(others)} more are" if others else "This line is"
            self._report(f"{first}. {ignored} ignored")

    def find(self, token: str) -> Account | None:
        """The account of a token, or None. A changed file counts at once."""
        return self.current().find(token)

    def current(self) -> Tokens:
        """The valid tokens. This is a different object after each change of the file."""
        try:
            self._refresh()
        except ConfigurationError as error:
            _, before = self._read
            self._read = (None, Tokens(problems=(str(error),)))
            if str(error) not in before.problems:
                self._report(str(error))
        _, tokens = self._read
        return tokens


def add_token(path: Path, line: str) -> None:
    """Append a line to a file of tokens, which only its owner can read.

    Raises:
        ConfigurationError: it cannot be written, or has a wrong line.
    """
    try:
        data = path.read_bytes() if path.exists() else b""
        if problems := Tokens.parse(data, str(path)).problems:
            raise ConfigurationError(problems[0])
        before = decode_text(data, "replace")
        if before and not before.endswith("\n"):
            line = "\n" + line
        # In the encoding of the file, without a second byte-order mark.
        encoding = "utf-16-be" if data.startswith(BOM_UTF16_BE) else json.detect_encoding(data)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "wb") as file:
            file.write(line.encode(encoding).removeprefix("".encode(encoding)))
    except (OSError, UnicodeError) as error:
        raise ConfigurationError(f"{path} cannot be changed: {error}") from error
