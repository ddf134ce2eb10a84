"""Roles, accounts and tokens."""

import json
from typing import get_args

import pytest

import flowactor as fa
from flowactor.protocol.requests import Body
from flowactor.security import Account, Role, TokenFile, Tokens, new_token

TOKEN = new_token("ab" * 32)
OTHER = new_token("cd" * 32)


def test_each_role_includes_those_before_it():
    """The order of rights is reader, operator, admin, node."""
    roles = [Role.READER, Role.OPERATOR, Role.ADMIN, Role.NODE]
    for place, role in enumerate(roles):
        assert [role.includes(other) for other in roles] == [n <= place for n in range(4)]


def test_an_account_is_refused_with_the_missing_right():
    """The error says which role or workflow type is missing, and whose account it is."""
    alice = Account("alice", Role.OPERATOR, ("Refund", "Order"))
    alice.check(Role.OPERATOR, "signal", "Order")
    with pytest.raises(fa.Forbidden, match=r"remove needs the role admin, and alice .* operator"):
        alice.check(Role.ADMIN, "remove")
    with pytest.raises(fa.Forbidden, match=r"type Payroll, but alice has .* only to Order, Refund"):
        alice.check(Role.READER, "show", "Payroll")


def test_an_admin_has_all_types():
    """A role that changes the cluster cannot be restricted to some types."""
    with pytest.raises(fa.InvalidInput, match="cannot be restricted"):
        Account("bob", Role.ADMIN, ("Order",))


def test_requests_state_their_roles():
    """Reads need a reader; only an admin changes the cluster, and only a node joins it."""
    needs = {each.__name__: each.needs for each in get_args(Body)}
    assert needs["DescribeRun"] is needs["ExportHistory"] is needs["FollowEvents"] is Role.READER
    assert needs["StartRun"] is needs["CancelRun"] is needs["WriteVariable"] is Role.OPERATOR
    assert needs["RemoveNode"] is needs["TransferLead"] is needs["ChangeSettings"] is Role.ADMIN
    assert needs["AdmitNode"] is Role.NODE


def test_a_file_of_tokens_holds_no_secret(tmp_path):
    """A token is found by its hash, and by nothing else; a changed file counts at once."""
    alice, path = Account("alice", Role.READER, ("Order",)), tmp_path / "tokens"
    path.write_text(Tokens.line_of(TOKEN, alice))
    assert TOKEN.removeprefix("flowactor_") not in path.read_text()
    tokens = TokenFile(path)
    assert tokens.find(TOKEN) == alice
    assert [tokens.find(wrong) for wrong in (OTHER, "", "\udcff", TOKEN + " ")] == [None] * 4

    path.write_text(Tokens.line_of(OTHER, alice) + "\n")
    assert (tokens.find(TOKEN), tokens.find(OTHER)) == (None, alice)

    problems = []
    tokens = TokenFile(path, problems.append)
    path.write_text("{\n" + Tokens.line_of(TOKEN, alice))
    assert (tokens.find(TOKEN), tokens.find(OTHER)) == (alice, None), "only correct lines count"
    path.unlink()
    assert tokens.find(TOKEN) is tokens.find(TOKEN) is None
    [damaged, missing] = problems
    assert "tokens:1 is not JSON" in damaged
    assert "cannot be read" in missing


@pytest.mark.parametrize(
    ("change", "what"),
    [
        ({"role": "king"}, "'king' is not a valid role"),
        ({"role": "node", "types": []}, "a token cannot have the role node"),
        ({"role": None}, "must be strings"),
        ({"sha256": "ab"}, "64 hexadecimal digits"),
        ({"types": "Order"}, "must be a list"),
        ({"role": "admin"}, "cannot be restricted"),
        ({"password": "x"}, "must have name, role, sha256"),
    ],
)
def test_a_wrong_line_is_explained(change, what):
    """The error names the file, the line and the mistake."""
    line = json.loads(Tokens.line_of(TOKEN, Account("alice", Role.READER, ("Order",))))
    with pytest.raises(fa.ConfigurationError, match=f"people:2.*{what}"):
        Tokens.parse("\n" + json.dumps({**line, **change}), "people")
