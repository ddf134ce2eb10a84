"""The page about the worker protocol agrees with the records, and with a real node."""

import json
import re

import attrs
import cbor2
import pytest
import trio_websocket

import flowactor as fa
from flowactor.codec import records
from flowactor.codec.record_layouts import BY_TAG
from flowactor.protocol import workers
from tests.docs.blocks import DOCS, files_of

PAGE = DOCS / "reference/worker_protocol.md"
MESSAGE = re.compile(r"(?m)^(worker|node): (.+)\n((?:  .*\n)+?)((?:  [0-9a-f ]+\n)+)")
CONVERSATION = [
    (sender, name, notation, bytes.fromhex(digits))
    for sender, name, notation, digits in MESSAGE.findall(PAGE.read_text())
]
VARYING = {
    "Hello": ("cluster", "incarnation", "challenge", "disk", "founding"),
    "Nodes": ("nodes",),
    "Begin": ("key", "run_id", "level", "run_level"),
}


def test_the_notation_says_the_same_as_the_bytes():
    """Readers will use either."""
    assert len(CONVERSATION) == 13
    for _, _, notation, data in CONVERSATION:
        value = json.loads(notation.replace("h''", "{}"), object_hook=lambda _: b"")
        assert cbor2.dumps(value) == data


def test_the_tables_have_the_tags_and_fields_of_the_records():
    """Only the records of the hello and Begin have more fields, which other workers ignore."""
    text = PAGE.read_text()
    begin = " ".join(re.findall(r"(?m)^\| (`.*?) \|", text.split("### Begin")[1]))
    rows = re.findall(r"(?m)^\| `(\w+)` \| (\d+) \| (.*?) \|", text)
    for name, tag, fields in rows:
        cls = BY_TAG[int(tag)].cls
        listed = re.findall(r"(?<!= )`(\w+)`", begin if cls is workers.Begin else fields)
        actual = [field.name for field in attrs.fields(cls)]
        shown = len(listed) if name in ("Hello", "HelloReply", "Begin") else None
        assert (name, listed) == (cls.__name__, actual[:shown])
    assert len(rows) == 16


def as_documented(name, received, documented):
    """The bytes of a node's message, with the page's values in the fields that vary."""
    is_batch = not name.startswith("Hello")
    found, shown = (
        records.from_plain(plain[0] if is_batch else plain)
        for plain in map(records.decode_plain, (received, documented))
    )
    same = attrs.evolve(found, **{field: getattr(shown, field) for field in VARYING.get(name, ())})
    return received[:is_batch] + records.encode(same)


@pytest.mark.long
async def test_a_node_holds_the_documented_conversation(tmp_path):
    """The run gets the result and the stream value that the bytes contain."""
    program = {"__name__": "greeting"}
    exec(files_of(PAGE)["greeting.py"], program)
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    async with (
        fa.Node(program["app"], config) as node,
        trio_websocket.open_websocket_url(f"ws://{node.address}/flowactor") as socket,
    ):
        for sender, name, _, data in CONVERSATION:
            if name == "Offer":
                with fa.context(tenant="acme"):
                    run = await node.client.start("greet", "ann", id="g-1")
            if sender == "worker":
                await socket.send_message(data)
            else:
                assert as_documented(name, await socket.get_message(), data) == data, name
        assert await run.result() == "ANN"
        assert [letter async for letter in run.stream(fa.Stream("letters", str))] == ["A"]
