"""Lets the crash test observe redis-py: the sync and async clients, and their pipelines.

Each command or pipeline that writes is reported as an ``Effect``. The effect includes a function
that reads the database as a table, so that its contents can be compared with and without a crash.
Keys that look like locks are noted too, because a crashed attempt's lock can block its retry.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module
from typing import Any, Final

from flowactor.testing.crashes.effects import (
    Effect,
    ObservedAttempt,
    Recorder,
    Store,
    covered,
)
from flowactor.testing.crashes.patching import cover, observe_with_attempt, surround

_READS: Final = re.compile(
    r"[HM]?GET(ALL|BIT|RANGE)?|H?(EXISTS|KEYS|VALS|STRLEN)|[HLX]LEN|[HSZ]?SCAN|[SZ]CARD|P?TTL|TYPE"
    r"|LINDEX|LPOS|[LXZ](REV)?RANGE(BYSCORE|BYLEX)?|SM?ISMEMBER|S(MEMBERS|INTER|UNION|DIFF)|XREAD"
    r"|Z(M?SCORE|(REV)?RANK|COUNT)|(BIT|PF)COUNT|PING|ECHO|INFO|TIME|DBSIZE|(UN)?WATCH|SELECT"
    r"|(CLIENT|SCRIPT|COMMAND|XINFO|OBJECT|MEMORY)\b.*|\w+_RO|JSON\.M?GET"
)
"""Every other command counts as a write."""
_OPTIONS: Final = ("host", "port", "db", "username", "password")
_WRITES_ANY_KEY: Final = frozenset({"FLUSHDB", "FLUSHALL", "SWAPDB"})
_SCRIPTS: Final = frozenset({"EVAL", "EVALSHA", "FCALL"})

_Rows = list[dict[str, Any]]


class _Database:
    """Reads a database for all trials of a test, and hides the changes that no step has made.

    Other keys may expire or be changed by other programs at any time, so they are always reported
    as the first trial left them.
    """

    def __init__(self) -> None:
        self._first: dict[bytes, _Rows] | None = None
        self._written: Final[dict[Recorder, set[bytes]]] = {}  # by trial, in their order
        self._prefixes: Final[set[bytes]] = set()

    def note_write(self, trial: Recorder, name: str, arguments: Sequence[Any]) -> None:
        """Treat each argument as a possible key, since their positions depend on the command."""
        words = [
            bytes(x) if isinstance(x, bytes | memoryview) else str(x).encode() for x in arguments
        ]
        self._written.setdefault(trial, set()).update(words)
        if name in _WRITES_ANY_KEY:
            self._prefixes.add(b"")
        elif name in _SCRIPTS:  # a script may extend the keys that it declares, or declare none
            _, count, *rest = words
            self._prefixes.update(rest[: int(count)] or [b""])

    def read(self, trial: Recorder, pool: Any) -> dict[str, _Rows]:
        """Return the table for the end of a trial."""
        with _connect(pool) as client:
            current = {key: _rows(client, key) for key in client.scan_iter(count=1000)}
        if self._first is None:
            self._first = current
        written = set[bytes]().union(*self._written.values())
        prefixes = tuple(self._prefixes)
        # A write that this trial has skipped may have been meant for a key with a newly generated
        # id, so all keys of the same form count.
        usual = next(iter(self._written.values()))
        skipped = Counter(map(_masked, usual)) - Counter(map(_masked, self._written[trial]))
        rows = []
        for key in self._first | current:
            matters = key in written or key.startswith(prefixes) or _masked(key) in skipped
            rows += (current if matters else self._first).get(key, [])
        return {"Redis": rows}


def _commands(trial: Recorder, client: Any, commands: Sequence[Sequence[Any]]) -> Effect | None:
    """Describe the commands as one effect, or return None if they only read."""
    names = [x[0].decode() if isinstance(x[0], bytes) else str(x[0]) for x in commands]
    writes = [name.upper() for name in names if not _READS.fullmatch(name.upper())]
    if not writes:
        return None
    pool = client.connection_pool
    address = tuple(pool.connection_kwargs.get(name) for name in ("host", "port", "path", "db"))
    identity = ("redis", address)
    database = trial.store_notes.setdefault(identity, _Database())
    for name, command in zip(map(str.upper, names), commands, strict=True):
        if not _READS.fullmatch(name):
            database.note_write(trial, name, command[1:])
    what = f"Redis {', '.join(dict.fromkeys(writes))}"
    return Effect(
        what,
        is_message="PUBLISH" in writes,  # it leaves no data to compare, so it is counted
        store=Store(identity, partial(database.read, trial, pool)),
        tables=("Redis",),
    )


def _connect(pool: Any) -> Any:
    """Open a separate sync connection to the pool's server, which returns raw bytes."""
    redis = import_module("redis")
    given = pool.connection_kwargs
    options = {name: given[name] for name in _OPTIONS if name in given}
    if hasattr(pool, "sentinel_manager"):  # it has no host, and the default is another server
        raise LookupError("the address of a Redis server behind Sentinel is not known")
    if "server" in given:  # fakeredis
        return import_module("fakeredis").FakeRedis(server=given["server"], **options)
    return redis.Redis(unix_socket_path=given.get("path"), **options)


@contextmanager
def _locking(attempt: ObservedAttempt, client: Any, *args: Any, **_: Any) -> Iterator[None]:
    """A key that is set only if it does not exist counts as a lock."""
    # ``may_repeat`` means that a fault is aimed at this attempt. ``covered`` keeps the extra query
    # from being observed. The functions in ``locks`` are called only if the attempt has died.
    if attempt.may_repeat and _sets_if_missing(args):
        with covered(), suppress(Exception), _connect(client.connection_pool) as separate_client:
            key = args[1]
            if not separate_client.exists(key):  # otherwise the attempt will not get the lock
                attempt.locks.append(partial(_release, client.connection_pool, key))
    yield


def _sets_if_missing(command: Sequence[Any]) -> bool:
    """Return True for ``SETNX key value`` and ``SET key value ... NX``."""
    name, options = command[0], command[3:]
    return bool(name == "SETNX" or (name == "SET" and "NX" in options))


def _release(pool: Any, key: Any, only_expiring: bool) -> bool:
    """Delete a lock. With ``only_expiring``, keep a lock without a timeout and return False."""
    with _connect(pool) as client:
        if only_expiring and client.pttl(key) == -1:  # it exists, and has no timeout
            return False
        client.delete(key)
    return True


def _masked(key: bytes) -> str:
    """Replace each word that contains a digit with an asterisk."""
    return re.sub(r"(?<![\w-])[\w-]*\d[\w-]*", "*", key.decode(errors="replace"))


def _rows(client: Any, key: bytes) -> _Rows:
    """Represent a key as table rows, with one row for each of its elements.

    The column is named after the key, with ids masked: ``order:17`` becomes ``order:*``. Keys get
    separate columns so that ignoring a generated value in one key does not hide changes in others.
    """
    kind = client.type(key).decode()
    readers: dict[str, Callable[[], Any]] = {
        "string": lambda: [client.get(key)],
        "hash": lambda: [b"%s=%s" % item for item in client.hgetall(key).items()],
        "list": lambda: client.lrange(key, 0, -1),
        "set": lambda: client.smembers(key),
        "zset": lambda: client.zrange(key, 0, -1, withscores=True),
        "stream": lambda: [fields for _, fields in client.xrange(key)],
    }
    values = readers[kind]() if kind in readers else [client.dump(key)]
    name = _masked(key)
    expiry = [{f"{name} expires": True}] if client.pttl(key) >= 0 else []
    return [{name: _plain(value)} for value in values] + expiry


def _plain(value: Any) -> Any:
    """Decode a stored value for comparison. ``b"3"`` becomes 3, and the hash field ``b"stock=3"``
    becomes ``{"stock": 3}``.
    """
    if isinstance(value, dict):
        return {_plain(name): _plain(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if not isinstance(value, bytes):
        return value
    text = value.decode(errors="replace")
    if re.fullmatch(r"-?\d{1,19}(\.\d+)?", text):
        return float(text) if "." in text else int(text)
    name, separator, rest = text.partition("=")
    return {name: _plain(rest.encode())} if separator and name.isidentifier() else text


def _command(attempt: ObservedAttempt, client: Any, *args: Any, **_: Any) -> Effect | None:
    return _commands(attempt.recorder, client, [args])


def _pipeline(attempt: ObservedAttempt, pipeline: Any, *_: Any, **__: Any) -> Effect | None:
    return _commands(attempt.recorder, pipeline, [args for args, _ in pipeline.command_stack])


def install() -> None:
    """Register the patches."""
    for module in ("redis.client", "redis.asyncio.client"):
        # An observer reports an effect, and hides the call from inner patches. So ``_locking`` must
        # be added after it, as the outer patch. ``cover`` only hides traffic that changes no data.
        observe_with_attempt(f"{module}:Redis.execute_command", _command)
        surround(f"{module}:Redis.execute_command", _locking)
        observe_with_attempt(f"{module}:Pipeline.immediate_execute_command", _command)
        observe_with_attempt(f"{module}:Pipeline.execute", _pipeline)
        cover(f"{module}:Pipeline.reset", f"{module}:PubSub.execute_command")
        cover(f"{module}:Redis.initialize", f"{module}:Redis.__init__")
