"""``fa.Blob`` as a value: in payloads, in JSON, and in error messages."""

import json
from dataclasses import dataclass
from typing import Any

import pydantic
import pytest

import flowactor as fa
from flowactor.cluster.workers.values import _reported_payload
from flowactor.codec.blob_ids import find_blob_ids, is_shown_blob
from flowactor.codec.json.api import from_api_json, to_api_json
from flowactor.codec.payloads import api as payloads
from flowactor.levels import BLOB_ADVICE
from flowactor.limits import LEVEL, PAYLOAD_BYTES_MAX

BLOB = fa.Blob("fablob_" + "ab" * 16, 1234, "fablobkey_" + "5" * 64)


class Upload(pydantic.BaseModel):
    name: str
    content: fa.Blob[bytes]
    pages: list[fa.Blob[str]] = []


@dataclass
class Report:
    file: fa.Blob[Upload] | None


CASES = {
    "typed": (BLOB, fa.Blob[bytes]),
    "bare": (BLOB, fa.Blob),
    "untyped": (BLOB, Any),
    "union": (BLOB, str | fa.Blob[str]),
    "model": (Upload(name="a", content=BLOB, pages=[BLOB]), Upload),
    "dataclass": (Report(BLOB), Report),
    "key": ({BLOB: 1}, dict[fa.Blob[bytes], int]),
    "set": ({BLOB}, set[fa.Blob[bytes]]),
}


@pytest.mark.parametrize("case", CASES)
def test_a_reference_survives_every_form_and_is_found_there(case):
    """Payloads and the HTTP API keep the key, and the JSON for display has only id and size."""
    value, hint = CASES[case]
    forms = [payloads.encode_payload(value, hint, "v"), payloads.encode_exact(value, hint, "v")]
    if case != "model":
        forms.append(payloads.encode_exact(value, hint, "v", level=1))
    for data in forms:
        assert payloads.decode_payload(data, hint, "v") == value
        assert find_blob_ids(data) == [BLOB.id]
        shown = json.dumps(payloads.payload_to_json(data))
        assert (BLOB.id in shown, "1234" in shown, "5555" in shown) == (True, True, False)
    text = json.dumps(to_api_json(forms[0], hint))
    assert find_blob_ids(text.encode()) == [BLOB.id]
    assert from_api_json(json.loads(text), hint, "v") == value
    assert "5555" not in repr(value)


def test_a_reference_that_was_copied_from_a_display_is_refused():
    """The error says why it has no key, and an id cannot name another file."""
    shown = payloads.payload_to_json(fa.encode_value(BLOB, fa.Blob[bytes]))
    assert is_shown_blob(shown)
    assert not is_shown_blob(vars(BLOB))
    with pytest.raises(fa.InvalidInput, match="has no key"):
        payloads.payload_from_json(shown, {"file": fa.Blob[bytes]}, "v")
    with pytest.raises(fa.InvalidInput, match="not a valid reference"):
        from_api_json(vars(BLOB) | {"id": "owner"}, fa.Blob[bytes], "v")


def test_a_type_error_does_not_show_the_key():
    """A message quotes the beginning of a value, which would include part of the key."""
    for value in ({"id": BLOB.id, "key": BLOB.key}, [BLOB.key] * 20):
        with pytest.raises(fa.InvalidInput, match="hidden") as caught:
            fa.decode_value(fa.encode_value(value), int)
        assert "5555" not in str(caught.value)


@pytest.mark.parametrize("wrap", [bytes, lambda size: [bytes(size)]], ids=["flat", "nested"])
def test_the_payload_limit_names_blobs_except_in_older_runs(wrap):
    """Workflow code can observe the message, so a replay must get the one that it got before."""
    for level, ending in ((LEVEL, "fa.Blobs, and pass"), (BLOB_ADVICE - 1, "allowed$")):
        with pytest.raises(fa.InvalidInput, match=ending):
            payloads.encode_payload(wrap(PAYLOAD_BYTES_MAX), None, "v", level=level)


def test_the_limit_for_workers_names_blobs():
    """A worker's values are checked separately."""
    with pytest.raises(fa.InvalidInput, match=r"fa\.Blobs"):
        _reported_payload(bytes(PAYLOAD_BYTES_MAX + 1), PAYLOAD_BYTES_MAX, "v")
