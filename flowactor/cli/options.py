"""Options and error handling that all client commands share."""

import copy
import functools
import json
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from math import isinf, isnan
from pathlib import Path
from typing import Any, Final

import click

from flowactor._support.durations import DURATION_EXAMPLES, parse_seconds
from flowactor._support.text import decode_text
from flowactor.cli.exit_codes import Exit, exit_of
from flowactor.cli.output import Output
from flowactor.client import connect
from flowactor.client.connection.options import parse_addresses
from flowactor.concurrency.trio_runs import run_trio
from flowactor.errors import ConfigurationError, FlowactorError, MalformedDataError
from flowactor.transport.contacts import CONNECT_VARIABLE, DEFAULT_ADDRESS

Security = dict[str, Any]
"""The arguments ``tls`` and ``token`` of ``connect``."""
ADDRESSES_METAVAR: Final = "HOST:PORT[,HOST:PORT]"
CONNECT_SECONDS: Final = 3.0
"""Short, because a user is waiting at the terminal."""
NAMES: Final = frozenset({"workflow_id", "workflow_type", "name"})
"""Arguments that must not be empty, which catches scripts that pass an unset variable."""
TYPOGRAPHIC_QUOTES: Final = frozenset("\u201c\u201d\u201e\u2018\u2019")
"""Word processors and chat programs put them in place of the quotes that JSON needs."""


def check_addresses(_: click.Context, __: click.Parameter, value: str | None) -> str | None:
    """Validate a list of addresses before anything is tried."""
    try:
        return None if value is None else ",".join(parse_addresses(value))
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from error


def check_address(_: click.Context, __: click.Parameter, value: str) -> str:
    """Validate the address of a single node."""
    try:
        [address] = parse_addresses(value)
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from error
    except ValueError:
        raise click.BadParameter(f"{value} lists several addresses: give only one") from None
    return address


def check_text(value: str) -> str:
    """Validate a command-line string. If the locale could not decode it (for example UTF-8 input
    in an ASCII locale), decode it as UTF-8.
    """
    try:
        value.encode()
    except UnicodeEncodeError:
        try:
            return os.fsencode(value).decode()
        except UnicodeError:
            raise click.BadParameter(f"{value!r:.80} is not UTF-8") from None
    return value


def check_name(value: str) -> str:
    """Validate a string that must not be empty."""
    if not value:
        raise click.BadParameter("it is empty")
    return check_text(value)


def check_json(_: click.Context, __: click.Parameter, value: str) -> str:
    """Validate JSON input, so that a typing error is a usage error. ``-`` reads stdin, and
    ``@FILE`` a file.
    """
    text = _read(value) if value == "-" or value.startswith("@") else check_text(value)
    text = text.removeprefix("\ufeff")
    try:
        json.loads(text)
    except ValueError as error:
        raise click.BadParameter(_explain_json(value, text, error)) from error
    except RecursionError as error:
        raise click.BadParameter(f"{text!r:.80} is nested too deeply") from error
    return text


def arguments(command: Callable[..., Any]) -> Callable[..., Any]:
    """Adds ``arguments_json``, a call's arguments. Several JSON values are one argument each."""

    def join(context: click.Context, parameter: click.Parameter, more: tuple[str, ...]) -> None:
        """Merge further values into ``arguments_json``, which Click has parsed before."""
        if texts := [check_json(context, parameter, text) for text in more]:
            first = context.params["arguments_json"]
            context.params["arguments_json"] = f"[{', '.join([first, *texts])}]"

    one = click.argument("arguments_json", metavar="[JSON]", callback=check_json, default="[]")
    rest = click.argument("more", metavar="[JSON]...", nargs=-1, callback=join, expose_value=False)
    return one(rest(command))


def _read(source: str) -> str:
    """Read stdin, or the file in ``@FILE``."""
    name = "stdin" if source == "-" else source[1:]
    try:
        if source != "-":
            return decode_text(Path(name).read_bytes())
        return decode_text(sys.stdin.buffer.read()) if sys.stdin else ""
    except OSError as error:
        raise click.BadParameter(f"{name} cannot be read: {error.strerror}") from error
    except MalformedDataError as error:
        raise click.BadParameter(f"{name} is {error}") from error


def _explain_json(source: str, text: str, error: ValueError) -> str:
    if not text.strip():
        return "expected JSON, but the input is empty"
    hint = ""
    if found := TYPOGRAPHIC_QUOTES.intersection(text):
        hint = f' (it has the typographic quote {min(found)}: JSON needs ")'
    elif source != "-" and source[0] not in '@[{"':
        hint = " (a string needs quotes: '\"text\"')"
    return f"{text!r:.80} is not JSON: {error}{hint}"


class Seconds(click.FloatRange):
    """A duration such as ``10m``, or a number of seconds. ``inf`` means no limit, unless it must be
    ``finite``. ``least`` and ``most`` are in seconds.
    """

    def __init__(
        self,
        least: float = 0,
        most: float | None = None,
        *,
        finite: bool = False,
        positive: bool = False,
    ) -> None:
        super().__init__(min=least, max=most, min_open=positive)
        self._finite = finite

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:  # noqa: ARG002
        """See ``ParamType``."""
        return "SECONDS"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """See ``ParamType``."""
        seconds = parse_seconds(str(value))
        if seconds is None:
            advice = f"write a number of seconds, or a duration such as {DURATION_EXAMPLES}"
            self.fail(f"{value!r:.80} is not a valid duration: {advice}.", param, ctx)
        if isnan(seconds) or (self._finite and isinf(seconds)):
            self.fail(f"{value} is not a valid number of seconds.", param, ctx)
        return float(super().convert(seconds, param, ctx))


json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
run_option = click.option(
    "--run",
    "run_id",
    default="",
    metavar="RUN_ID",
    help="Use this run, not the current run of the workflow id.",
)
connect_option = click.option(
    "--connect",
    "addresses",
    callback=check_addresses,
    metavar=ADDRESSES_METAVAR,
    envvar=CONNECT_VARIABLE,
    default=DEFAULT_ADDRESS,
    show_default=True,
    show_envvar=True,
    help="Nodes to connect to. If one fails, the next is tried.",
)


tls_option = click.option(
    "--tls",
    "tls",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="FLOWACTOR_TLS",
    show_envvar=True,
    metavar="DIR",
    help="Directory with the certificate of this client.",
)
token_option = click.option(
    "--token",
    envvar="FLOWACTOR_TOKEN",
    show_envvar=True,
    default="",
    help="Use the rights of this token, not of the certificate.",
)


class _AppOption(click.Option):
    """A required option. Its help omits "required" when ``manage.py`` supplies a default."""

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        shown = copy.copy(self)
        shown.required = self.name not in (ctx.default_map or {})
        return click.Option.get_help_record(shown, ctx)


def app_option(purpose: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """The option ``--app``, as the argument ``app_path``, with this help text."""
    return click.option(
        "--app", "app_path", cls=_AppOption, required=True, metavar="MODULE:ATTR", help=purpose
    )


def keys_option(purpose: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """The option ``--keys``, with this help text."""
    return click.option(
        "--keys",
        type=click.Path(path_type=Path, dir_okay=False),
        envvar="FLOWACTOR_KEYS",
        show_envvar=True,
        metavar="FILE",
        help=purpose,
    )


def security_options(function: Callable[..., None]) -> Callable[..., None]:
    """``--tls`` and ``--token``, as the argument ``security``, for ``connect``."""

    @tls_option
    @token_option
    @functools.wraps(function)
    def command(tls: Path | None, token: str, **given: Any) -> None:
        function(security={"tls": tls, "token": token}, **given)

    return command


def check_texts(options: Mapping[str, Any]) -> dict[str, Any]:
    """Validate all strings among the options of a command."""
    parameters = {each.name: each for each in click.get_current_context().command.params}
    checked = dict(options)
    for name, value in options.items():
        try:
            if isinstance(value, str):
                checked[name] = check_name(value) if name in NAMES else check_text(value)
            elif isinstance(value, tuple):
                checked[name] = tuple(
                    check_text(each) if isinstance(each, str) else each for each in value
                )
        except click.BadParameter as error:
            error.param = parameters.get(name)
            raise
    return checked


def client_command(function: Callable[..., Awaitable[Exit | None]]) -> Callable[..., None]:
    """Make a command of ``async (client, output, **options)``, with ``--connect``,
    ``--tls``, ``--token`` and ``--json``.
    """

    @connect_option
    @security_options
    @json_option
    @functools.wraps(function)
    def command(addresses: str, as_json: bool, security: Security, **given: Any) -> None:
        output = Output(as_json)
        options = check_texts(given)

        async def body() -> Exit:
            async with connect(addresses, connect_timeout=CONNECT_SECONDS, **security) as client:
                return await function(client, output, **options) or Exit.OK
            raise AssertionError("connect swallows no error")

        run_to_exit(body, output)

    return command


def run_to_exit(body: Callable[[], Awaitable[Exit]], output: Output) -> None:
    """Run ``body`` under Trio and exit with its exit code, or with its error's exit code."""
    call_to_exit(lambda: run_trio(body), output)


def call_to_exit(body: Callable[[], Exit], output: Output) -> None:
    """Call ``body`` and exit with its exit code, or with its error's exit code."""
    try:
        code = body()
    except BaseException as error:
        ended = _end_of(error, output)
        if ended is None:
            raise
        code = ended
    click.get_current_context().exit(code)


def _end_of(error: BaseException, output: Output) -> Exit | None:
    """Print an expected error. Returns its exit code, or None for an unexpected one."""
    ours = only_error(error) if isinstance(error, BaseExceptionGroup) else error
    if isinstance(ours, FlowactorError):
        output.error(ours)
        return exit_of(ours)
    if _has(error, KeyboardInterrupt):
        return Exit.INTERRUPTED
    if _has(error, BrokenPipeError):
        return Exit.OK  # the reader of our output has stopped reading
    return None


def _has(error: BaseException, kind: type[BaseException]) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(kind) is not None
    return isinstance(error, kind)


def only_error(group: BaseExceptionGroup[BaseException]) -> FlowactorError | None:
    """The first error of a group that contains only flowactor's own errors; else None."""
    ours, others = group.split(FlowactorError)
    if others is not None or ours is None:
        return None
    first: BaseException = ours
    while isinstance(first, BaseExceptionGroup):
        first = first.exceptions[0]
    return first if isinstance(first, FlowactorError) else None
