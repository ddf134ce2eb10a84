"""An argument that has waited reaches the parameter that it was meant for, or is refused."""

import enum
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowactor as fa
from flowactor.codec.changes.envelope import only_value
from flowactor.codec.payloads import api as payloads
from flowactor.protocol.validation import checked_payload
from flowactor.workflow import Signature
from flowactor.workflow.starting.same_input import is_same_input

Kind = enum.Enum("Kind", {"A": "a", "B": "b"})
VALUES = {"int": 5, "str": "5", "Decimal": Decimal(5), "Kind": Kind.B, "list[int]": [5]}


def signature(parameters: str, **changes) -> Signature:
    namespace = {"__name__": __name__, "Decimal": Decimal, "Kind": Kind}
    exec(f"def refund({parameters}): return dict(locals())", namespace)
    return Signature(fa.changed(**changes)(namespace["refund"]), "arguments").keeping_names()


def received(by: Signature, data: bytes) -> dict:
    args, kwargs = by.decode(data)
    return by.function(*args, **kwargs)


@settings(derandomize=True, max_examples=60)
@given(st.lists(st.sampled_from([*VALUES]), min_size=1, max_size=4), st.data())
def test_arguments_follow_any_declared_edit_and_its_rollback(hints, data):
    """Parameters are inserted, reordered, renamed and removed at once."""
    old = {f"p{index}": hint for index, hint in enumerate(hints)}
    fates = {name: data.draw(st.sampled_from([name, name, f"{name}x", None])) for name in old}
    new = {fates[name]: hint for name, hint in old.items() if fates[name]}
    new |= {f"n{index}": "int" for index in range(data.draw(st.integers(0, 2)))}
    before = signature(", ".join(f"{name}: {hint} = None" for name, hint in old.items()))
    after = signature(
        ", ".join(f"{name}: {new[name]} = None" for name in data.draw(st.permutations([*new]))),
        renamed={name: fate for name, fate in fates.items() if fate not in (name, None)},
        removed=[name for name, fate in fates.items() if fate is None],
    )
    count = data.draw(st.integers(1, len(old)))
    sent = {name: VALUES[hint] for name, hint in [*old.items()][:count]}
    expected = {fates[name]: value for name, value in sent.items() if fates[name]}
    stored = before.encode((), sent)
    assert received(after, stored) == dict.fromkeys(new) | expected
    assert is_same_input(after, stored, after.encode((), expected))
    if new.keys() <= set(fates.values()):
        kept = {name: value for name, value in sent.items() if fates[name]}
        assert received(before, after.encode((), expected)) == dict.fromkeys(old) | kept


@pytest.mark.parametrize(
    ("parameters", "expected"),
    [
        ("cents, bonus=0, fee=0", [1000, 0, 300]),
        ("fee, cents", [300, 1000]),
        ("cents, *, bonus=0, fee", [1000, 0, 300]),
        ("amount, charge", [1000, 300]),
        ("amount, fee, bonus=0", [1000, 300, 0]),
        ("amount, bonus=0, fee=0", [1000, 0, 300]),
        ("cents, charge, bonus=0", [1000, 300, 0]),
    ],
)
def test_edits_with_one_meaning_need_no_declaration(parameters, expected):
    """A renamed parameter is recognized by its place."""
    after = signature(parameters)
    found = received(after, signature("cents, fee=0").encode((1000, 300), {}))
    assert [found[name] for name in after.names] == expected


@pytest.mark.parametrize(
    ("parameters", "text"),
    [
        ("cents, bonus=0, charge=0", r'@fa\.changed\(renamed={"fee": "bonus"}\)'),
        ("cents", r'@fa\.changed\(removed=\["fee"\]\)'),
        ("fee, bonus=0", r'@fa\.changed\(removed=\["cents"\]\)'),
        ("cents, currency, fee=0", "without the parameter 'currency'"),
    ],
)
def test_other_edits_are_refused(parameters, text):
    """The message says what to write."""
    with pytest.raises(fa.InvalidInput, match=text):
        signature(parameters).decode(signature("cents, fee=0").encode((1000, 300), {}))


def test_a_parameter_that_got_no_argument_may_go():
    """Nothing is lost."""
    stored = signature("cents, fee=0").encode((1000,), {})
    assert received(signature("cents"), stored) == {"cents": 1000}


def test_a_node_adds_its_names_to_calls_without_them(caplog):
    """For JSON, calls by name, older clients, and a caller's own copy of the function."""
    node = signature("cents: int = 0, fee: Decimal = 0, note: str = ''")
    later = signature("bonus: int = 0, cents: int = 0, fee: Decimal = 0")
    for sent in (
        '[1000, "3"]',
        payloads.encode_bare([1000, "3"], list, ""),
        node.encode((1000, Decimal(3)), {}, level=7),
        signature("a: int, b: str").encode((1000, "3"), {}),
    ):
        found = received(later, checked_payload(sent, node))
        assert found == {"bonus": 0, "cents": 1000, "fee": Decimal(3)}
    assert "a caller has the parameters (a, b)" in caplog.text


def test_a_node_follows_the_names_of_an_older_client():
    """The client was deployed before the parameter was inserted."""
    node, sent = signature("cents, bonus=0, fee=0"), signature("cents, fee").encode((9, 3), {})
    assert received(node, checked_payload(sent, node)) == {"cents": 9, "bonus": 0, "fee": 3}


def test_older_runs_store_no_names():
    """Their bytes stay as they were."""
    function = signature("cents: int")
    assert (
        function.encode((1,), {}, level=7) == only_value(function.encode((1,), {})) == b"\x81\x01"
    )


def test_a_wrong_declaration_of_a_function_fails_at_import():
    """As it does for a class."""
    with pytest.raises(fa.ConfigurationError, match="the function has only: cents"):
        signature("cents", renamed={"amount": "cent"})
