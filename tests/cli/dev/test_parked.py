"""What ``flowactor dev`` says about parked runs."""

from types import SimpleNamespace

from flowactor.cli.dev.parked import ParkedRuns


def run(name: str, reason: str = "a mismatch") -> SimpleNamespace:
    return SimpleNamespace(
        run_id=name, workflow_id=name, workflow_type="Order", reason=reason, task=""
    )


def test_only_differences_are_reported():
    """A parked run is described once, then mentioned after each reload and when it recovers."""
    parked = ParkedRuns()
    assert parked.update([]) == []
    [message] = parked.update([run("a"), run("b")])
    assert message.startswith("2 open runs are parked:\n  a (Order): a mismatch\n  b (Order)")
    assert parked.update([run("a"), run("b")]) == []
    parked.reloaded()
    assert parked.update([run("b")]) == ["No longer parked: a", "Still parked: b"]
    [message] = parked.update([run("b", "another reason")])
    assert "b (Order): another reason" in message


def test_a_long_list_is_cut():
    """Many parked runs do not flood the terminal."""
    parked = ParkedRuns()
    [message] = parked.update([run(f"run-{number}") for number in range(500)])
    assert "and 490 more" in message
    assert len(message.splitlines()) == 13
    assert parked.update([])[0].endswith("run-9 and 490 more")
