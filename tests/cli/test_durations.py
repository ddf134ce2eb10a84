"""A duration is written in the same way wherever it is read as text."""

import decimal
from datetime import timedelta

import click
import pydantic
import pytest
from starlette.requests import Request

import flowactor as fa
from flowactor._support.durations import parse_duration
from flowactor.cli.commands.groups import parse_settings
from flowactor.cli.main import main
from flowactor.cli.options import Seconds
from flowactor.levels import EXPLAINED_DURATIONS
from flowactor.web.http_api.parameters import START_OPTIONS
from tests.codec.json.readers import from_command_line, from_http
from tests.workflow.driver import Driver


class Reminder(pydantic.BaseModel):
    after: timedelta


class Plan(pydantic.BaseModel):
    reminders: list[Reminder]


def delay_of(text: str) -> float:
    """What the HTTP API reads from ``?delay=``."""
    [delay] = (each for each in START_OPTIONS if each.name == "delay")
    return delay.read(Request({"type": "http", "query_string": f"delay={text}".encode()}))


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10m", 600), ("10 min", 600), ("600s", 600), ("0.1h", 360), ("2d", 172_800), ("1w", 604_800)],
)
def test_options_parameters_and_json_agree(text, seconds):
    """The same text gives the same duration, also inside nested models."""
    duration = timedelta(seconds=seconds)
    assert Seconds().convert(text, None, None) == delay_of(text) == seconds
    for read in (from_command_line, from_http):
        assert read(text, timedelta) == duration
        assert read(f"-{text}", timedelta) == -duration
        assert read({"reminders": [{"after": text}]}, Plan).reminders[0].after == duration


def test_earlier_spellings_keep_their_meaning():
    """These are plain seconds, infinity, the extremes of ``timedelta``, and Pydantic's forms."""
    assert [Seconds().convert(x, None, None) for x in ("1e3", "inf", 7)] == [1000, float("inf"), 7]
    assert delay_of("0.5") == 0.5
    for read in (from_command_line, from_http):
        assert read("86399999999999.999999s", timedelta) == timedelta.max
        assert read({"after": "PT10M"}, Reminder).after == timedelta(minutes=10)
        assert read("10m", timedelta | str) == "10m"


@pytest.mark.parametrize(
    "text", ["1M", "10ms", "1,5h", "m", "", "\u0663s", "99999999999999w", "2030-01-09T10:00:00Z"]
)
def test_errors_show_how_to_write_a_duration(text):
    """Nothing is guessed, and a time is not a duration."""
    with pytest.raises(click.BadParameter, match="10m"):
        Seconds().convert(text, None, None)
    for read in (delay_of, lambda x: from_http(x, timedelta)):
        with pytest.raises(fa.InvalidInput, match=r"such as .*10m"):
            read(text)


def test_the_decimal_context_of_the_program_does_not_round():
    """A program may have lowered the precision for its own amounts."""
    with decimal.localcontext(prec=2):
        assert parse_duration("1234.5m") == timedelta(minutes=1234.5)


def test_every_option_with_fractions_takes_a_duration():
    """A new option for seconds cannot be declared as a plain float."""
    waiting = [main]
    while waiting:
        command = waiting.pop()
        for option in command.params:
            if isinstance(option.type, click.types.FloatParamType):
                assert isinstance(option.type, Seconds), f"{command.name} {option.name}"
        if isinstance(command, click.Group):
            context = click.Context(command)
            waiting += (command.get_command(context, x) for x in command.list_commands(context))


def test_settings_of_nodes_and_clusters_take_durations(tmp_path):
    """Text without a unit is refused by name."""
    config = fa.NodeConfig(data=tmp_path, drain="10m", code_seconds="90s", owner_lease_seconds="5s")
    assert (config.drain, config.code_seconds, config.owner_lease_seconds) == (600, 90, 5)
    with pytest.raises(fa.ConfigurationError, match=r"code_seconds must be .*10m"):
        fa.NodeConfig(data=tmp_path, code_seconds="soon").check()
    given = ("replace_after_seconds=10m", "new_group_after_seconds=30")
    assert list(parse_settings(None, None, given).values()) == [600, 30]
    for text in ("replace_after_seconds=0.5s", "replace_after_seconds=1M"):
        with pytest.raises(click.BadParameter, match="10m"):
            parse_settings(None, None, (text,))


@pytest.mark.parametrize(
    "call",
    [
        lambda: fa.RetryPolicy(initial_interval="10m"),
        lambda: fa.call("Order", timeout="10m"),
    ],
)
def test_python_arguments_show_what_to_write_instead_of_a_string(call):
    """The error has an example."""
    with pytest.raises(fa.FlowactorError, match=r"600 or timedelta\(minutes=10\)"):
        call()


@fa.workflow
async def napper() -> str:
    try:
        await fa.sleep("10m")
    except TypeError as error:
        return str(error)
    return "slept"


@pytest.mark.parametrize("level", [EXPLAINED_DURATIONS - 1, EXPLAINED_DURATIONS])
def test_only_new_runs_get_the_explanation(level):
    """An older run may have recorded Python's own message."""
    assert ("timedelta" in Driver(napper, level=level).result()) == (level >= EXPLAINED_DURATIONS)
