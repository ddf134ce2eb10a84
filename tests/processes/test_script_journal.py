"""Scripts with several ``fa.run`` calls, which end in different ways and are run again."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from flowactor.security.key_file import format_ring
from flowactor.security.keys import KeyRing

pytestmark = pytest.mark.long

PRELUDE = """\
import os, signal, sys, time, uuid
import pydantic
import flowactor as fa

END = os.environ["END"]

class Mail(pydantic.BaseModel):
    to: str
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)

@fa.step
def send(mail: Mail) -> None:
    if mail.to == "z":
        exec(END)
    print(mail.to, end="", flush=True)

@fa.workflow
async def welcome(mail: Mail) -> None:
    await send(mail)

"""
KILL = "os.kill(os.getpid(), 9)"
FAIL = "raise fa.NonRetryableError('no such address')"
LOOP = "for to in {!r}: fa.run(welcome, Mail(to=to))\n"


class Script:
    """Each call executes it, and returns the mails that it has sent."""

    def __init__(self, folder: Path, code: str, name: str = "mail.py") -> None:
        self.path, self.errors = folder / name, ""
        self.path.write_text(PRELUDE + code)

    def __call__(self, end: str = "", *arguments: str, **variables: str) -> str:
        done = subprocess.run(
            [sys.executable, self.path.name, *arguments],
            cwd=self.path.parent,
            env=os.environ | {"END": end} | variables,
            text=True,
            capture_output=True,
            timeout=50,
            check=False,
        )
        self.errors = done.stderr
        assert end or done.returncode == 0, done.stderr
        return done.stdout


def test_a_killed_script_does_not_repeat_its_finished_runs(tmp_path):
    """This holds for duplicates, new defaults and a torn journal. A normal end starts afresh."""
    script = Script(tmp_path, LOOP.format("abazc"))
    assert script(KILL) == "aba"
    (journal,) = tmp_path.glob(".flowactor/scripts/*/*.journal")
    journal.write_bytes(journal.read_bytes() + b"\0\0\1\0torn")
    assert script(KILL) == ""
    assert script.errors.count(f"delete {journal}") == 1
    assert (script(), script()) == ("zc", "abazc")


@pytest.mark.parametrize(
    ("end", "then"),
    [(KILL, ""), ("raise KeyboardInterrupt", ""), ("1 / 0", ""), ("sys.exit(1)", "ab")],
)
def test_only_a_script_that_was_cut_short_continues(tmp_path, end, then):
    """The script ends between two calls, when no run is open."""
    script = Script(tmp_path, LOOP.format("ab") + "exec(END)")
    assert (script(end), script()) == ("ab", then)


def test_a_script_that_catches_ctrl_c_continues(tmp_path):
    """Click does that, and then calls ``sys.exit``."""
    script = Script(tmp_path, f"try:\n {LOOP.format('az')}except KeyboardInterrupt: sys.exit(1)")
    assert (script("os.kill(os.getpid(), signal.SIGINT); time.sleep(2); 1 / 0"), script()) == (
        "a",
        "z",
    )


def test_a_failed_run_is_tried_again_without_the_others(tmp_path):
    """Its error has ended the script."""
    script = Script(tmp_path, LOOP.format("azb"))
    assert (script(FAIL), script(FAIL), script()) == ("a", "", "zb")


BILLING = """
@fa.step
def next_number() -> int:
    return time.time_ns()

@fa.step
def invoice(to: str, number: int, stamp: int) -> None:
    with open("numbers", "a") as file:
        print(number, file=file)

errors = []
for to in "azbc":
    try:
        fa.run(welcome, Mail(to=to))
        fa.run(invoice.run, to, fa.run(next_number.run), {})
    except Exception as error:
        errors.append(error)
if errors:
    raise errors[0]
"""


def test_equal_calls_stay_with_their_items(tmp_path):
    """After the answers, the repaired item has a new number, and the later ones keep theirs."""
    script = Script(tmp_path, BILLING.format(0))
    assert (script(FAIL), script("1")) == ("abc", "z")
    assert "needs a decision about next_number()" in script.errors
    assert [script("1", FLOWACTOR_RETRY="rerun") for _ in range(2)] == ["", ""]
    assert "needs a decision about invoice('b'" in script.errors
    assert script(FLOWACTOR_RETRY="reuse") == ""
    numbers = (tmp_path / "numbers").read_text().split()
    assert len(set(numbers)) == len(numbers) == 4


def test_a_doubtful_call_ends_the_script_until_it_is_decided(tmp_path):
    """The script catches the error, but makes no further call. An early answer does not count."""
    script = Script(tmp_path, BILLING.format("len(errors)"))
    assert (script(FAIL), script("1", FLOWACTOR_RETRY="rerun")) == ("abc", "z")
    for call in ("next_number()", "invoice('z'"):
        assert f"needs a decision about {call}" in script.errors
        assert script("1", FLOWACTOR_RETRY="rerun") == ""
    assert "needs a decision about invoice('b'" in script.errors
    assert script("1", FLOWACTOR_RETRY="yes") == ""
    assert "FLOWACTOR_RETRY is 'yes', but it must be one of" in script.errors
    assert script(FLOWACTOR_RETRY="reuse-remaining") == ""
    assert len((tmp_path / "numbers").read_text().split()) == 4


def test_stored_outcomes_cannot_make_a_script_fail_forever(tmp_path):
    """After an execution that only reused outcomes and failed again, the next one asks."""
    script = Script(tmp_path, LOOP.format("ab") + "exec(END)")
    assert (script("1 / 0"), script("1 / 0"), script("1 / 0")) == ("ab", "", "")
    assert "after it had only read stored outcomes" in script.errors
    assert script(FLOWACTOR_RETRY="rerun") == "ab"


CAUGHT = """
def main():
    try:
        for to in "az": fa.run(welcome, Mail(to=to), {})
    except fa.WorkflowFailed:
        return int(os.environ["CODE"])
"""


@pytest.mark.parametrize(
    ("ending", "code", "then"),
    [("sys.exit(main())", "1", "z"), ("raise SystemExit(main())", "0", "az")],
)
def test_the_exit_code_after_a_failed_call_decides(tmp_path, ending, code, then):
    """With any code but 0, the outcomes stay, also after a second failure."""
    script = Script(tmp_path, CAUGHT.format("") + ending)
    assert (script(FAIL, CODE=code), script(FAIL, CODE=code), script()) == ("a", then[:-1], then)


def test_a_failed_call_with_an_id_keeps_the_other_outcomes(tmp_path):
    """The journal does not store that call."""
    script = Script(tmp_path, CAUGHT.format("id=None if to == 'a' else END") + "sys.exit(main())")
    assert (script(FAIL, CODE="3"), script("pass")) == ("a", "z")


def test_an_installed_command_of_the_user_is_a_script(tmp_path):
    """A command of another package, such as a task queue that imports the code, is not."""
    packages = tmp_path / "site-packages"
    packages.mkdir()
    Script(packages, f"def main():\n {LOOP.format('az')}", "mailing.py")
    (packages / "runner.py").write_text("def main(): __import__('mailing').main()")
    for package, then in (("mailing", "z"), ("runner", "az")):
        command = Script(packages, "", f"{package}_command")
        command.path.write_text(f"import sys\nfrom {package} import main\nsys.exit(main())")
        assert (command(FAIL), command()) == ("a", then)


@pytest.mark.parametrize(
    "code",
    [
        "import socket; server = socket.socket(socket.AF_UNIX); server.bind(''); server.listen()\n"
        + LOOP.format("ab"),
        "import unittest as u; u.FunctionTestCase(lambda: fa.run(welcome, Mail(to='a'))).debug()\n",
        "import socket; server = socket.create_server(('127.0.0.1', 0))\n" + LOOP.format("ab"),
        "sys.ps1 = '>>> '\n" + LOOP.format("ab"),
        "import pytest\n" + LOOP.format("ab"),
    ],
    ids=["unix server", "unittest", "server", "notebook", "pytest"],
)
def test_other_programs_always_get_new_runs(tmp_path, code):
    """They would not make the same calls again."""
    script = Script(tmp_path, code + "exec(END)")
    assert script(KILL) == script() != ""


def test_each_script_has_its_own_encrypted_journal(tmp_path):
    """Two scripts share a directory, and the arguments appear in none of its files."""
    (tmp_path / "keys").write_bytes(format_ring(KeyRing(b"1" * 32, {"k": b"2" * 32}, "k")))
    (tmp_path / "keys").chmod(0o600)
    code = "fa.run(welcome, Mail(to='hushed'), data='data', keys='keys'); exec(END)"
    one, other = Script(tmp_path, code), Script(tmp_path, code, "other.py")
    assert (one(KILL), other()) == ("hushed", "hushed")
    assert not any(b"hushed" in path.read_bytes() for path in tmp_path.glob("data/*.*"))
    assert one() == ""


TENANTS = """
@fa.step
def bill(month: str) -> str:
    tenant = fa.current_context()["tenant"]
    if tenant == "z":
        exec(END)
    print(tenant, end="", flush=True)
    return tenant

for tenant in os.environ["TENANTS"]:
    with fa.context(tenant=tenant, request=uuid.uuid4().hex):
        assert fa.run(bill.run, "March") == tenant
"""


def test_each_tenant_gets_its_own_outcome_and_its_own_interrupted_run(tmp_path):
    """Another tenant comes in between, the order changes, and each call has a new request id."""
    script = Script(tmp_path, TENANTS)
    assert script(KILL, TENANTS="azb") == "a"
    assert script("1", TENANTS="x") == ""
    assert "another value of 'request', 'tenant' in fa.context" in script.errors
    assert script(TENANTS="x", FLOWACTOR_RETRY="rerun") == "x"
    assert script("1", TENANTS="zab") == ""
    assert script(TENANTS="zab", FLOWACTOR_RETRY="reuse") == "zb"
    assert script(TENANTS="a") == "a"


def test_a_run_of_another_command_line_is_continued_only_after_a_question(tmp_path):
    """The command line may select other data."""
    script = Script(tmp_path, LOOP.format("z"))
    assert (script(KILL), script("1", "--verbose")) == ("", "")
    assert "was started with another command line" in script.errors
    assert script("", "--verbose", FLOWACTOR_RETRY="reuse") == "z"


def test_another_command_line_is_another_job(tmp_path):
    """After that answer, it neither takes nor deletes the outcomes of the interrupted one."""
    script = Script(tmp_path, "for to in sys.argv[1]: fa.run(welcome, Mail(to=to))\nexec(END)")
    assert (script(KILL, "ab"), script("1", "ax")) == ("ab", "")
    assert "with another command line has made the same call" in script.errors
    assert script("", "ax", FLOWACTOR_RETRY="rerun") == "ax"
    assert script("", "ab") == ""
    assert not list(tmp_path.glob(".flowactor/scripts/*/*.journal"))


@pytest.mark.parametrize("number", ["SIGINT", "SIGTERM"])
def test_a_script_that_handles_a_signal_between_calls_continues(tmp_path, number):
    """It exits in the same way as at its normal end. Its event loops keep their handlers."""
    code = f"""
import trio
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
{LOOP.format("a")}
assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
trio.run(trio.sleep, 0)
try:
    exec(END)
except KeyboardInterrupt:
    sys.exit(1)
"""
    script = Script(tmp_path, code)
    assert (script(f"signal.raise_signal(signal.{number})"), script.errors) == ("a", "")
    assert (script(), script()) == ("", "a")


def test_a_call_during_the_cleanup_does_not_finish_the_job(tmp_path):
    """Ctrl-C has still cut the script short."""
    code = f"""
{LOOP.format("a")}
try:
    exec(END)
except KeyboardInterrupt:
    {LOOP.format("b")}
"""
    script = Script(tmp_path, code)
    assert (script("signal.raise_signal(signal.SIGINT)"), script("1")) == ("ab", "")
    assert "may have undone" in script.errors
    assert script(FLOWACTOR_RETRY="reuse") == ""


def test_a_second_execution_at_the_same_time_is_refused(tmp_path):
    """It starts between two calls of the first, and would send the first mail again."""
    second = "subprocess.run([sys.executable, __file__], env=os.environ | {'END': 'pass'})"
    script = Script(tmp_path, f"import subprocess\n{LOOP.format('a')}exec(END)\n{LOOP.format('b')}")
    assert script(second) == "ab"
    assert "another execution of this script is using" in script.errors


def test_a_question_at_the_exit_loses_no_output(tmp_path):
    """The script has left its report open, and no longer makes the call for ``c``."""
    code = """
report, errors = open("report", "w"), []
for to in ("azc" if "raise" in END else "az"):
    try:
        fa.run(welcome, Mail(to=to))
        report.write(to)
    except fa.WorkflowFailed as error:
        errors.append(error)
if errors:
    raise errors[0]
"""
    script = Script(tmp_path, code)
    assert (script(FAIL), script("pass")) == ("ac", "z")
    assert "which this one has left out" in script.errors
    assert (tmp_path / "report").read_text() == "az"
