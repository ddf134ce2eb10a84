"""The relay's runs stay out of lists and statistics, unless they are asked for."""

from datetime import UTC, datetime, timedelta

import flowactor as fa


@fa.step
def poll() -> None:
    pass


def test_only_a_specific_search_finds_the_relay(small_shop):
    """The application's own polling is still listed."""
    db = small_shop.db
    own = fa.Schedule("poll", fa.call(poll.run, attributes={"polling": True}), cron="0 0 1 1 *")
    client = small_shop.client(poll, schedules=[db.schedule, own])
    client.execute(db.schedule.call, id="outbox-1")
    client.execute(own.call)
    assert [run.workflow_type for run in client.list().runs] == ["poll"]
    assert client.select(status="completed").count() == 1
    for terms in ("type=outbox", "id_prefix=outbox", "polling=true"):
        assert "outbox-1" in [run.workflow_id for run in client.search(terms)]
    hour = timedelta(hours=1)
    figures = client.cluster.statistics(datetime.now(UTC) - hour, 2 * hour, 1)
    assert (sum(figures.started), figures.retention_ns) == (1, 0)


def test_an_open_relay_is_not_an_open_run(small_shop):
    """Neither are the schedules themselves."""
    db = small_shop.db
    client = small_shop.client(poll, schedules=[db.schedule])
    for call in (db.schedule.call, fa.call(poll.run)):
        client.start(call, delay=3600)
    status = client.status()
    assert status.runs_open == sum(group.runs for group in status.groups) == 1
