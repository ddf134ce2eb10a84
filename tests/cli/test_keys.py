"""``flowactor keys``, and how a node follows changes of its key file."""

import json
import secrets
import stat

import pytest

from flowactor.codec.sealing import Sealer
from flowactor.errors import ConfigurationError, KeyMissing
from flowactor.security.key_file import KeyFile, change_ring, format_ring, read_ring
from flowactor.security.keys import KeyRing, Keys

RING = KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1")
ROTATED = RING.add("k2", b"2" * 32).use("k2")


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    change_ring(tmp_path / "keys", lambda _: RING)
    return tmp_path / "keys"


def test_rotation(command, file):
    """Keys are added, used and removed in a private file whose HMAC key stays, and never shown."""
    assert "unencrypted" in command("keys", "add", "new", "a").stdout
    first = read_ring(file.with_name("new"))
    assert stat.S_IMODE(file.with_name("new").stat().st_mode) == 0o600
    assert command.json("keys", "add", "new", "b")["in_use"] is None
    assert command.json("keys", "use", "new", "b")["in_use"] == "b"
    shown = command("keys", "list", "new").stdout + json.dumps(command.json("keys", "list", "new"))
    assert first.secrets["a"].hex() not in shown
    assert [key["id"] for key in command.json("keys", "remove", "new", "a", "--yes")["keys"]] == [
        "b"
    ]
    assert read_ring(file.with_name("new")).hmac_key == first.hmac_key
    assert sorted(path.name for path in file.parent.iterdir()) == ["keys", "new"]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("add keys k1", "already is a different key"),
        ("add keys k/1", "not a valid key id"),
        ("add nowhere/keys k1", "cannot be written"),
        ("use keys k9", "the keys are: k1, k2"),
        ("use typo k1", "does not exist"),
        ("remove keys k2 --yes", "is in use"),
        ("remove keys k1", "--yes"),
        ("import keys foreign", "created separately"),
        ("import keys clash", "already is a different key"),
        ("import keys", "it is empty"),
    ],
)
def test_refusals(command, file, words, message):
    """A mistake is explained, and leaves the file as it was."""
    file.write_bytes(format_ring(ROTATED))
    file.with_name("foreign").write_bytes(format_ring(KeyRing(b"x" * 32)))
    file.with_name("clash").write_bytes(format_ring(KeyRing(b"h" * 32, {"k2": b"x" * 32})))
    result = command("keys", *words.split())
    assert (result.exit_code, read_ring(file)) == (4, ROTATED)
    assert message in " ".join(result.stderr.split())


def test_import(command, file):
    """An import copies to a new file, and otherwise only adds keys."""
    given = format_ring(ROTATED).decode()
    for name in ("keys", "copy"):
        assert command("keys", "import", name, stdin=given).exit_code == 0
    assert (read_ring(file), read_ring(file.with_name("copy"))) == (ROTATED.use("k1"), ROTATED)
    foreign = format_ring(KeyRing(b"x" * 32, {"old": b"o" * 32}, "old")).decode()
    assert command("keys", "import", "copy", "--foreign", stdin=foreign).exit_code == 0
    assert read_ring(file.with_name("copy")) == ROTATED.add("old", b"o" * 32)


def test_changes_keep_the_link_and_the_group(command, file):
    """A change follows a symbolic link, and takes away only the permissions of other users."""
    file.chmod(0o644)
    reports = []
    KeyFile(file, reports.append)
    assert "chmod 600" in reports[0]
    file.with_name("link").symlink_to(file)
    command.json("keys", "add", "link", "k2")
    assert (list(read_ring(file).secrets), file.stat().st_mode & 0o777) == (["k1", "k2"], 0o640)


def test_symlink_swap(tmp_path):
    """A value with an unknown key makes the node read the file again, as Kubernetes replaces it."""
    for name, ring in (("old", RING), ("new", ROTATED)):
        (tmp_path / name).mkdir()
        change_ring(tmp_path / name / "keys", lambda _, ring=ring: ring)
    (tmp_path / "..data").symlink_to("old")
    (tmp_path / "keys").symlink_to("..data/keys")
    sealer = Sealer(KeyFile(tmp_path / "keys"))
    sealed = Sealer(Keys(ROTATED), token_hex=secrets.token_hex).seal(b"\x01")
    with pytest.raises(KeyMissing):
        sealer.open(sealed)
    assert sealer.missing == ("k2",)
    (tmp_path / "..next").symlink_to("new")
    (tmp_path / "..next").replace(tmp_path / "..data")
    assert (sealer.open(sealed), sealer.ring, sealer.missing) == (b"\x01", ROTATED, ())


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "does not exist"),
        (b"", "empty"),
        (format_ring(RING)[:-30], "not valid JSON"),
        (format_ring(RING).replace(b"3131", b"zz"), "64 hexadecimal digits"),
        (format_ring(RING).replace(b'"format": 1', b'"format": 2'), "newer version"),
        (format_ring(KeyRing(b"x" * 32, RING.secrets, "k1")), "created separately"),
        (format_ring(KeyRing(b"h" * 32, {"k1": b"x" * 32}, "k1")), "a different key"),
        (format_ring(KeyRing(b"h" * 32, RING.secrets)), "unencrypted"),
    ],
    ids=["gone", "empty", "cut", "digits", "newer", "unrelated", "replaced", "none in use"],
)
def test_the_last_good_keys_stay(file, content, message):
    """A bad file is reported once, without its secrets, and changes nothing until it is fixed."""
    reports = []
    keys = KeyFile(file, reports.append)
    file.unlink() if content is None else file.write_bytes(content)
    keys.refresh()
    keys.refresh()
    assert (keys.ring, reports) == (RING, [keys.problem])
    assert message in keys.problem
    assert "3131" not in keys.problem.replace(str(file), "")
    file.write_bytes(format_ring(ROTATED))
    keys.refresh()
    assert (keys.ring, keys.problem) == (ROTATED, "")


def test_a_bad_file_is_refused_at_the_start(file):
    """Without earlier keys to fall back on, a damaged file is an error."""
    file.write_text("{}")
    with pytest.raises(ConfigurationError, match="not a valid key file"):
        KeyFile(file)
