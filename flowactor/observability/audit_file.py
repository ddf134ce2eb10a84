"""Writes the audit log to a file of JSON lines, whatever the configuration of ``logging``."""

import json
import logging
import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import attrs

from flowactor.errors import ConfigurationError
from flowactor.limits import NANOSECONDS
from flowactor.observability.background import BackgroundQueue
from flowactor.observability.events import AccountActed, AccountRefused, ObservedEvent


class AuditFile:
    """An observer that appends the events of accounts to a file, in a thread. The file is opened
    for each line, so it can be rotated by renaming it.

    Raises:
        ConfigurationError: the file cannot be written.
    """

    def __init__(self, path: Path, now_ns: Callable[[], int]) -> None:
        self._path: Final = path
        self._now_ns: Final = now_ns
        self._lines: Final = BackgroundQueue("flowactor audit", self._write, self._write_gap)
        try:
            self._append("")
        except OSError as error:
            raise ConfigurationError(
                f"the audit log {path} cannot be written: {error.strerror}"
            ) from error

    def __call__(self, event: ObservedEvent) -> None:
        if isinstance(event, AccountActed | AccountRefused):
            self._lines.put(self._line(type(event).__name__, **attrs.asdict(event)))

    def close(self) -> None:
        """See ``BackgroundQueue.close``."""
        self._lines.close()

    def _line(self, event: str, **fields: object) -> str:
        at = datetime.fromtimestamp(self._now_ns() / NANOSECONDS, UTC)
        return json.dumps({"time": at.isoformat(timespec="milliseconds"), "event": event, **fields})

    def _write_gap(self, count: int) -> None:
        self._write(self._line("EventsLost", count=count))

    def _write(self, line: str) -> None:
        try:
            self._append(line + "\n")
        except OSError:
            logging.getLogger("flowactor").exception("not written to the audit log: %s", line)

    def _append(self, text: str) -> None:
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(text.encode())
