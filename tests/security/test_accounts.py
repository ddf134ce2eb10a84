"""Roles, accounts and tokens."""

import json
from typing import get_args

import pytest

import flowactor as fa
from flowactor.protocol.requests import Body
from flowactor.security import Account, Role, TokenFile, Tokens, new_token
from flowactor.security.tokens import add_token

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
    tokens = Tokens.parse(b"\n" + json.dumps({**line, **change}).encode(), "people")
    [problem] = tokens.problems
    assert problem.startswith("people:2")
    assert what in problem
    assert not tokens.known


@pytest.mark.parametrize(
    ("edit", "reported"),
    [
        (lambda line: f"# {line}".encode(), ""),
        (lambda line: f"  #{line}# Zoë has left\n".encode("cp1252"), ""),
        (lambda line: line[:40].encode(), "tokens:2 is not JSON"),
        (lambda line: line.replace("bob", "Zoë").encode("cp1252"), "tokens:2 is not UTF-8"),
        (lambda line: line.encode("utf-16"), "tokens:2 is not UTF-8"),
    ],
)
def test_a_restart_reads_an_edited_file_as_the_running_node_did(tmp_path, edit, reported):
    """The edited line grants nothing, the other line still counts, and only mistakes are logged."""
    alice, path = Account("alice", Role.READER), tmp_path / "tokens"
    first, second = Tokens.line_of(TOKEN, alice), Tokens.line_of(OTHER, Account("bob", Role.ADMIN))
    path.write_text(first + second)
    problems = []
    running = TokenFile(path, problems.append)
    path.write_bytes(first.encode() + edit(second))
    for tokens in (running, TokenFile(path, problems.append)):
        assert (tokens.find(TOKEN), tokens.find(OTHER)) == (alice, None)
    assert [reported in problem for problem in problems] == ([True, True] if reported else [])


def test_a_wrong_path_of_the_token_file_prevents_the_start(tmp_path):
    """A node that accepts no token at all would hide the mistake."""
    with pytest.raises(fa.ConfigurationError, match="cannot be read"):
        TokenFile(tmp_path / "missing")


def test_a_token_can_be_added_after_a_comment(tmp_path):
    """The new line is not appended to a comment that lacks its line end."""
    alice, path = Account("Zoë", Role.READER), tmp_path / "tokens"
    path.write_text("# the support team")
    add_token(path, Tokens.line_of(TOKEN, alice))
    assert TokenFile(path).find(TOKEN) == alice
