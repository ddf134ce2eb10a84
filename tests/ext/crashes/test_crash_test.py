"""``pytest --crash-test`` finds each planted bug in ``apps``, and passes its correct twin."""

import re
import shlex

import pytest

from flowactor.testing.crashes.findings import Finding, KnownFindings

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]

ONLY_ONCE = "differed after a crash, but not when that crash was repeated"


def check(result, others=()):
    """Exactly the tests with a bug fail, with a verdict. Returns the notes of the summary."""
    bugs = {name for name in result.names if re.search(r"\bbug\b", name)}
    assert bugs
    assert result.failed.keys() == bugs | set(others), result.output
    assert all(result.failed[name].startswith("crash in ") for name in bugs), result.output
    assert "not reached" not in result.output
    return re.findall(r"^not checked: (.*)", result.output, re.MULTILINE)


def test_http_and_email(crash_test):
    """The report has the step, the effect, the line, the damage, the fix and a working command."""
    result = crash_test("--crash-test", app="messages")
    [note] = check(result)
    assert note.endswith("`look_up` sends POST /orders/_search, which is assumed to only read")
    assert "POST /late was sent 0 times" in result.failed["test_gather[bug]"]
    assert "count=0" in result.failed["test_content[bug-json]"]
    assert "an email has other content; found (" in result.failed["test_content[bug-email]"]
    title, damage, fix, repeat = result.failed["test_http[bug-requests]"].splitlines()
    line = r"test_messages.py:\d+"
    assert re.fullmatch(
        rf"crash in step `charge` after POST /orders/\*/requests \({line}, called from {line}\)",
        title,
    )
    assert re.fullmatch(
        rf"  {line}: POST /orders/\*/requests was sent 2 times instead of 1", damage
    )
    assert "Derive it from fa.step_info().idempotency_key" in fix
    assert "at_most_once=True" in result.failed["test_email[bug]"]
    assert 'may_repeat=["an email"]' in result.failed["test_email[bug]"]
    assert result.failed["test_finally[bug]"].count("POST /release was sent 0 times") == 1
    again = crash_test(*shlex.split(repeat.partition(": pytest ")[2]))
    assert again.failed["test_http[bug-requests]"].startswith(title)
    assert "1 crash point tested in 1 step" in again.output


def test_sql(crash_test, postgres):
    """Each driver, with serial keys that are never reset. Only an overlap finds the race."""
    url = postgres.url.replace("+psycopg", "")
    result = crash_test("--crash-overlap", app="databases", POSTGRES_URL=url)
    direct, other_driver, skipped, hidden = sorted(check(result, ["test_select_then_insert[race]"]))
    assert "and 3 other tests: done differs after a crash only in numbers that" in skipped
    assert "opens a connection without sqlite3.connect" in direct
    assert "opens a connection with apsw" in other_driver
    assert hidden.startswith("the table secrets was not compared")
    reports = [text for name, text in result.failed.items() if "debit" in name]
    assert "found (cents=80) instead of (cents=90)" in reports[0]
    assert any("the same fault as in test_databases.py::test_debit" in text for text in reports)
    assert "accounts has 1 different row" in result.failed["test_stored_function[bug]"]
    race = result.failed["test_select_then_insert[race]"]
    assert race.startswith(
        "overlap in step `sign_up`: a second attempt ran before the write to done"
    )
    assert "done has 3 rows instead of 2" in race


def test_uncommitted_rows_of_asyncpg_get_a_note(crash_test, postgres):
    """The crash test cannot read them, so it must not pass in silence."""
    options = {"plugins": ["asyncio"], "POSTGRES_URL": postgres.url.replace("+psycopg", "")}
    result = crash_test("--crash-test", "-k", "test_rows", app="limits", **options)
    assert list(result.failed) == ["test_rows[committed]"], result.output
    assert "so its rows were not compared" in result.output, result.output


def test_a_direct_call_that_times_out_does_not_affect_later_tests(crash_test):
    """Its ``step_info`` ends with it."""
    result = crash_test("--crash-test", "-k", "timeout", app="limits", plugins=["asyncio"])
    assert list(result.failed) == ["test_timeout"], result.output
    assert "step `work_with_lock` was still waiting" in result.failed["test_timeout"]


def test_redis(crash_test, redis_port):
    """Also under pytest-xdist, whose workers contribute to the summary."""
    options = {"plugins": ["xdist"], "REDIS_PORT": str(redis_port)}
    result = crash_test("--crash-test", "-n1", app="caches", **options)
    assert check(result) == []
    assert "visits=2" in result.failed["test_count[bug-async]"]
    assert "20 crash points tested in 3 steps" in result.output


def test_files_and_limits(crash_test):
    """Whatever is not tested is reported."""
    result = crash_test("--crash-test", "--crash-allow-host", "203.0.113.6", app="files")
    notes = check(result, ["test_host[remote]", "test_unrepeatable"])
    assert {re.sub(r"^test_files.py:\d+: step (`\w+` \w+ \w+).*", r"\1", x) for x in notes} == {
        "broker writes to a socket in a thread or task of its own, which belongs to no step",
        f"test_files.py::test_race: the file winner {ONLY_ONCE}",
        "`append` runs sh",
        "`speak` writes to",
        "`in_pool` runs another",
        "`elsewhere` runs in",
    }
    assert "after opening orders.csv" in result.failed["test_half_written_file[bug]"]
    assert "then fails with FileNotFoundError" in result.failed["test_removal[bug]"]
    assert "pass --crash-allow-host 203.0.113.5" in result.failed["test_host[remote]"]
    assert "only one of two runs calls the step `publish`" in result.failed["test_unrepeatable"]


def test_features_and_runners(crash_test):
    """Heartbeats, checkpoints, sagas, ``once`` and more, with ``fa.run``, asyncio and Trio."""
    result = crash_test("--crash-test", app="engine", plugins=["asyncio", "trio"])
    assert check(result) == []
    assert "after a heartbeat" in result.failed["test_heartbeats[bug]"]
    assert "the signal add was sent 2 times" in result.failed["test_step_client[bug]"]
    assert result.failed["test_steps_without_effects[bug]"].count("crash in step") == 1


def test_stand_ins_and_direct_calls(crash_test, postgres):
    """Mocks, fakes and cassettes. The advice fits, and the summary lists each crash point."""
    result = crash_test(
        "--crash-test", "-v", app="stand_ins", plugins=["asyncio"], POSTGRES_URL=postgres.url
    )
    notes = "\n".join(check(result, ["test_result"]))
    assert notes.count("\n") == 2
    assert "after a crash, frobnicate() is repeated, and its name does not tell" in notes
    assert "after a crash, gateway.frobnicate() is repeated" in notes
    assert "so its rows were not compared" in notes
    assert result.failed["test_result"].startswith("crash in step `first_time`")
    charge = result.failed["test_autospec_on_a_node[bug]"]
    assert "gateway.charge() was called 2 times instead of 1" in charge
    assert "mailer.upload() was called 0 times" in result.failed["test_loss[bug]"]
    assert "visits=2" in result.failed["test_mongomock[bug]"]
    assert "Remove or rename it last" in result.failed["test_removed_file[bug]"]
    assert "once" not in result.failed["test_removed_file[bug]"]
    assert "skip=True" not in result.output
    for kind, verdict in ("bug", "FAILED"), ("twin", "ok"):
        line = rf"test_fake\[{kind}\] pay:1 after gateway.charge\(\) \(jobs.py:\d+\) {verdict}\n"
        assert re.search(line, result.output)
    assert ", 1 test ran no step\n" in result.output


def test_tasks_of_other_systems(crash_test):
    """They are tested only on request, and their reports do not mention flowactor's API."""
    result = crash_test("--crash-tasks", "--crash-function", "jobs:bill", app="tasks")
    early, unrepeatable = check(result)
    assert early.endswith("the test stops early, because task `store` then returns another value")
    assert "the test is not repeatable" in unrepeatable
    assert not re.search(r"fa\.|@once|\bstep\b", "".join(result.failed.values()))
    assert "turn acks_late off" in result.failed["test_task[bug-call]"]
    assert "crash in task `store` after the commit" in result.failed["test_nested[bug]"]
    assert "1 test left out, 1 test ran no step" in result.output
    repeat = result.failed["test_task[bug-function]"].partition(": pytest ")[2]
    assert len(crash_test(*shlex.split(repeat)).failed) == 1
    without = crash_test("--crash-function", "nowhere:job")
    assert without.failed == {}
    assert "not checked: nowhere:job was not crashed in any test" in without.output
    assert f"0 steps, {len(result.names)} tests ran no step" in without.output


def test_without_the_flag_nothing_is_patched(crash_test, tmp_path):
    """Not even by ``observe``."""
    (tmp_path / "test_plain.py").write_text("""
import socket, sqlite3, sys

def test():
    assert "flowactor" not in sys.modules
    from flowactor.testing import observe
    before = socket.socket.connect, sqlite3.connect, list(sys.meta_path)
    observe("socket:socket.connect", print)
    assert (socket.socket.connect, sqlite3.connect, sys.meta_path) == before
""")
    result = crash_test()
    assert (result.names, result.failed) == (["test"], {})
    assert "crash test" not in result.output


def test_the_flag_harms_no_suite(crash_test, redis_port):
    """Locks, threads, transactions and registries. Each bug is a loss or a wait."""
    result = crash_test(
        *("--crash-tasks", "--crash-function", "test_harm:nightly"),
        app="harm",
        REDIS_PORT=str(redis_port),
    )
    broken = "\n".join(check(result))
    assert "test_broken_repetition: the test is not repeatable: it fails before its crash" in broken
    waits = r"task `tally` was still waiting after \d+ s, at test_harm.py:\d+: "
    assert re.search(waits, result.failed["test_redis_lock[bug]"])
    assert "the file scan.pdf is not removed" in result.failed["test_kept_file[bug]"]
    assert "owes 40" in result.failed["test_loss_beside_a_repetition[bug]"]
    assert "removed further rows" in result.failed["test_next_batch[bug]"]
    assert "note: task `greet` has acks_late off" in result.output
    assert "A crash can lose courier.send() (test_harm.py:" in result.output
    kinds = re.findall(r"^(lost|repeated|note): ", result.output, re.MULTILINE)
    assert kinds == sorted(kinds, key=["lost", "repeated", "note"].index)


def test_following_any_advice_makes_the_test_pass(crash_test, redis_port):
    """Each parameter of a test is a phrase of its bug's report, and the test then follows it."""
    result = crash_test("--crash-tasks", app="advice", REDIS_PORT=str(redis_port))
    check(result)
    for name in result.names:
        test, _, phrase = name.removesuffix("]").partition("[")
        assert phrase == "bug" or phrase in result.failed[f"{test}[bug]"]
    assert "give the lock a timeout" not in result.failed["test_lock[bug]"]


def test_only_what_a_crash_can_cause(crash_test, postgres):
    """Doubts become notes, and a path that other tests have covered is not crashed again."""
    result = crash_test("--crash-tasks", "-v", app="false_alarms", POSTGRES_URL=postgres.url)
    notes = "\n".join(check(result))
    assert "task `sweep` is locked out until its lock expires" in notes
    assert "an identical PATCH /videos is sent again" in notes
    assert "done is never written" in result.failed["test_unopened_database[bug]"]
    assert "unrelated" not in result.failed["test_unopened_database[bug]"]
    assert "the file old is not removed" in result.failed["test_retry_that_raises[bug]"]
    assert re.findall(r"test_same_path\[(\d)\] give_defaults:2 ", result.output) == ["0", "1", "2"]


@pytest.mark.parametrize(
    ("crashed_after", "lost", "is_known"),
    [
        ("lines, orders", ["totals"], True),
        ("remarks, orders, lines", ["totals"], True),
        ("lines, orders", ["totals", "audit"], True),
        ("lines, orders", ["totals", "stock"], False),
        ("stock", ["totals"], False),
    ],
)
def test_a_known_finding_survives_new_tables(tmp_path, crashed_after, lost, is_known):
    """Either transaction may gain a table, but the loss of another transaction is new."""
    key = "lost: task `purge` after the commit to {}: {}".format
    (tmp_path / "crash-findings.txt").write_text(f"{key('lines, orders', 'totals')}\ttest\n")
    transactions = [crashed_after.split(", "), ["totals", "audit"], ["stock"]]
    finding = Finding("lost", "", [key(crashed_after, x) for x in lost], "test", transactions)
    known = KnownFindings(tmp_path)
    assert known.has(finding) == is_known
    assert bool(known.gone([finding], lambda _: True)) == (crashed_after == "stock")


JOB = """
def bill(bank):
    bank.{}()
    bank.{}()
"""


def test_known_findings(crash_test, tmp_path):
    """They survive moved lines and new tests, also under pytest-xdist. Others still fail."""
    job, file = tmp_path / "job.py", tmp_path / "crash-findings.txt"
    test = "from unittest import mock\nfrom job import bill\ndef test_{}(): bill(mock.Mock())\n"
    (tmp_path / "test_one.py").write_text(test.format("one"))
    job.write_text(JOB.format("charge", "refund"))
    assert not crash_test(
        "--crash-function=job:bill", "--crash-record", "-n1", plugins=["xdist"]
    ).failed
    assert file.read_text().splitlines()[1:] == [
        f"repeated: function `bill`: bank.{name}()\ttest_one.py::test_one"
        for name in ("charge", "refund")
    ]
    (tmp_path / "test_two.py").write_text(test.format("two"))
    job.write_text("\n\n" + JOB.format("charge", "send"))
    result = crash_test("--crash-function=job:bill")
    assert "bank.send() was called 2 times" in result.failed["test_one"]
    assert "after bank.charge()" not in result.output
    assert "no longer occurs: repeated: function `bill`: bank.refund()\n" in result.output
    assert not crash_test("--crash-function=job:bill", "--crash-record", "test_two.py").failed
    assert len(file.read_text().splitlines()) == 4  # the other test has not run
