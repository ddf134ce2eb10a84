"""Fuzzes the decoders of payloads, JSON input, failures and records under a memory cap.

    python -m tests.codec.fuzz SEED CASES

It mutates valid values, as trees and as bytes. For every input, a decoder must return a value or
raise its typed error, take memory and time in proportion to the input, and run no code of an
undeclared class. A value that a node accepts must also be harmless when a run reads it.
``fuzz_requests`` does the same for Pydantic validation, forms and workers.
"""

import collections
import contextlib
import datetime as dt
import decimal
import fractions
import ipaddress
import json
import random
import re
import resource
import sys
import time
import tracemalloc
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import cbor2
import pydantic
from cbor2 import CBORTag

from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.forms import first_form, freeze
from flowactor.codec.payloads.kinds import KINDS
from flowactor.codec.payloads.types import TAGGED, TypeMismatch, type_name
from flowactor.errors import InvalidInput, MalformedDataError
from flowactor.machine.failures import Failure
from flowactor.workflow.engine.errors.failures import checked_failure, decode_failure
from tests.codec import undeclared
from tests.codec.unusual_values import UNUSUAL

CAP_BYTES = 512 * 2**20
CASE_BYTES_MAX = 2 * 2**20
"""Inputs have a few hundred bytes. What only the first use of a class takes is not counted."""
CASE_SECONDS_MAX = 2.0
"""CPU time, including the tracing of memory."""
LARGE = 30_000_000


class Blob(bytes):
    pass


class Totals(pydantic.BaseModel):
    items: list[int] = []
    count: int = 0
    share: fractions.Fraction | None = None


TRAPS = [
    x for x in vars(undeclared).values() if getattr(x, "__module__", "") == undeclared.__name__
]
ERRORS = ["builtins.ValueError", "builtins.SyntaxError", "builtins.ExceptionGroup"]
ERRORS += [undeclared.name_of(cls) for cls in (undeclared.NewError, undeclared.PropertyError)]
NAMES = [*TAGGED, "int", "dict", "list", "collections.deque", f"{undeclared.__name__}.Lazy"]
NAMES += map(type_name, (*KINDS, *TRAPS, Blob, Totals))
KEYS = ["x", "y", "items", "state", "attributes", "order", "maxlen", "count", "share", "args"]
ATOMS = [None, True, False, 0, 1, 2, -1, LARGE, 2**63, 10**5000, 1e308, "", "'\"\\", "x", b"x"]
ATOMS += ["1e30000000", "9" * 5000, "::/0", "(a{9999}){9999}", "../..", cbor2.undefined]
VALUES: list[tuple[Any, Any]] = [
    *UNUSUAL,
    (bytearray(b"ab"), bytearray),
    (fractions.Fraction(1, 3), fractions.Fraction),
    (range(LARGE), Sequence[int]),
    (ipaddress.ip_network("10.0.0.0/8"), Any),
    (re.compile("a+"), re.Pattern),
    (decimal.Decimal("1e30000000"), decimal.Decimal),
    (dt.timedelta(1), dt.timedelta),
    (Blob(b"ab"), bytes),
    (collections.deque([1], 2), collections.deque[int]),
    ({"items": [1], "count": 1, "share": "1/3"}, Totals),
    ({"args": ["a", [1]], "x": {(1, 2): {3}}}, dict[str, Any]),
]


def made_up(rng: random.Random, depth: int = 0) -> Any:
    """A tree with the shapes, names and keys that the decoder knows."""

    def part() -> Any:
        return made_up(rng, depth + 1)

    def fields() -> dict[str, Any]:
        return {"x": part()} if rng.random() < 0.6 else {k: part() for k in rng.sample(KEYS, 2)}

    name = rng.choice(NAMES)
    makers: list[Callable[[], Any]] = [
        lambda: rng.choice(ATOMS),
        lambda: rng.choice([1, LARGE, "1e30000000", {"x": 1}]),
        lambda: CBORTag(27, ("range", cbor2.undefined, [0, LARGE, 1])),
        lambda: CBORTag(27, (name, rng.choice([1, 2, LARGE, "1e30000000", {"x": 1}]))),
        lambda: [part() for _ in range(rng.randrange(4))],
        lambda: {freeze(part()): part()},
        fields,
        lambda: CBORTag(27, (name, fields())),
        lambda: CBORTag(27, (name, part(), rng.choice([part, fields])())),
        lambda: CBORTag(
            27, (name, fields(), [fields(), rng.random() < 0.5, fields()][: 2 + depth % 2])
        ),
        lambda: CBORTag(27, (name, cbor2.undefined, [fields(), [], None, None])),
        lambda: CBORTag(rng.choice([0, 1, 2, 4, 5, 25, 28, 29, 30, 35, 37, 256, 258]), part()),
    ]
    return rng.choice(makers if depth < 3 else makers[:4])()


def mutated(rng: random.Random, plain: Any) -> Any:
    """The tree with one of its parts replaced."""
    if rng.random() < 0.85:
        if isinstance(plain, CBORTag):
            return CBORTag(plain.tag, mutated(rng, plain.value))
        if isinstance(plain, Mapping) and plain:
            key = rng.choice(list(plain))
            return {**plain, key: mutated(rng, plain[key])}
        if isinstance(plain, list | tuple) and plain:
            at = rng.randrange(len(plain))
            return [*plain[:at], mutated(rng, plain[at]), *plain[at + 1 :]]
    return made_up(rng)


def as_bytes(rng: random.Random, plain: Any) -> bytes:
    if rng.random() < 0.02:
        for _ in range(22):
            plain = [plain, plain]
        return cbor2.dumps(plain, value_sharing=True)
    data = bytearray(cbor2.dumps(plain))
    if rng.random() < 0.2:
        at = rng.randrange(len(data))
        data[at : at + rng.randrange(3)] = rng.choice([rng.randbytes(2), b"\x9a\x7f\xff\xff\xff"])
    return bytes(data)


def as_json(plain: Any) -> Any:
    if isinstance(plain, CBORTag):
        parts = plain.value if isinstance(plain.value, list | tuple) and plain.value else [0]
        is_kind = len(parts) == 3 and parts[1] is cbor2.undefined
        return {
            "$type": as_json(parts[0]),
            "$value": as_json(parts[-1 if is_kind else 1 % len(parts)]),
        }
    if isinstance(plain, Mapping):
        return {key if isinstance(key, str) else "1": as_json(x) for key, x in plain.items()}
    if isinstance(plain, list | tuple):
        return [as_json(item) for item in plain]
    is_printable = isinstance(plain, str | float) or (isinstance(plain, int) and plain < 10**99)
    return plain if is_printable else None


def read_everywhere(data: bytes, text: str, hint: Any, error_type: str) -> bool:
    """Give the input to all decoders. Returns True if a node would accept its bytes."""
    arguments, hints, is_accepted = b"\x81" + data, {"value": hint}, False
    with contextlib.suppress(InvalidInput):
        payloads.decode_arguments(arguments, hints, 1, "", strict=True)
        is_accepted = True
        payloads.decode_arguments(arguments, hints, 1, "")
    with contextlib.suppress(InvalidInput):
        payloads.decode_arguments(payloads.payload_from_json(text, hints, ""), hints, 1, "")
    with contextlib.suppress(InvalidInput):
        payloads.payload_to_json(data)
    with contextlib.suppress(MalformedDataError):
        records.decode(data)
    with contextlib.suppress(TypeMismatch):
        checked_failure(failure := Failure(error_type, "", data))
        decode_failure(failure)
    first_form(data)
    return is_accepted


def inputs(seed: int, cases: int) -> Iterator[tuple[bytes, str, Any, str]]:
    rng = random.Random(seed)
    valid = []
    for value, hint in VALUES:
        for declared in (hint, Any):
            with contextlib.suppress(InvalidInput):
                valid.append((cbor2.loads(payloads.encode_payload(value, declared, "")), hint))
    for name in NAMES:  # every type gets each of the values that stand for a large one
        for atom in (LARGE, "1e30000000", {"x": 1}):
            for parts in ((name, atom), (name, cbor2.undefined, atom)):
                plain = CBORTag(27, parts)
                yield cbor2.dumps(plain), json.dumps([as_json(plain)]), Any, rng.choice(ERRORS)
    for _ in range(cases):
        plain, hint = rng.choice(rng.choice([valid, valid[-20:]]))
        plain, hint = (made_up(rng), Any) if rng.random() < 0.4 else (mutated(rng, plain), hint)
        text = json.dumps([as_json(plain)])
        if rng.random() < 0.02:
            text = "[" * (depth := rng.choice([200, 900, 3000])) + text + "]" * depth
        yield as_bytes(rng, plain), text, hint, rng.choice(ERRORS)


def fuzz(seed: int, cases: int) -> int:
    """Print each input that breaks a rule. Returns how many did."""
    faults = accepted = 0
    tracemalloc.start()
    for case in inputs(seed, cases):
        undeclared.RAN.clear()
        tracemalloc.clear_traces()
        began = time.process_time()
        try:
            accepted += read_everywhere(*case)
            fault = f"ran {undeclared.RAN}" if undeclared.RAN else ""
        except Exception as error:  # noqa: BLE001  # any other than the typed error is a fault
            fault = f"raised {error!r:.200}"
        is_slow = time.process_time() - began > CASE_SECONDS_MAX
        if (is_slow or tracemalloc.get_traced_memory()[1] > CASE_BYTES_MAX) and not fault:
            began = time.process_time()
            re.purge()
            tracemalloc.clear_traces()
            read_everywhere(*case)  # a table of the interpreter that grew does not grow again
            if (peak := tracemalloc.get_traced_memory()[1]) > CASE_BYTES_MAX:
                fault = f"took {peak} bytes"
            elif (seconds := time.process_time() - began) > CASE_SECONDS_MAX:
                fault = f"took {seconds:.1f} s"
        if fault:
            faults += 1
            sys.stderr.write(f"{fault}: {case[0].hex():.600} {case[1]:.300} {case[2]} {case[3]}\n")
    sys.stdout.write(f"{cases} cases, {accepted} accepted, {faults} faults\n")
    return faults


def cap_memory() -> None:
    """Make an allocation fail, instead of the machine. Only Linux enforces the limit."""
    with contextlib.suppress(OSError):
        used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
        resource.setrlimit(resource.RLIMIT_AS, (used + CAP_BYTES, used + CAP_BYTES))


if __name__ == "__main__":
    warnings.simplefilter("ignore")  # about unusual regular expressions
    cap_memory()
    sys.exit(bool(fuzz(int(sys.argv[1]), int(sys.argv[2]))))
