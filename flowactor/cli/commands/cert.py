"""``cert``: creates, renews, shows and revokes certificates, and creates tokens."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from flowactor._support.shell_words import last_argument
from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import call_to_exit, json_option
from flowactor.cli.output import Output
from flowactor.client.connection.system import SystemEntropy
from flowactor.client.views.json_shapes import time as json_time
from flowactor.cluster.system_clock import SystemClock
from flowactor.errors import ConfigurationError
from flowactor.security import Account, Role, Tokens, new_token
from flowactor.security.certificates import Certificate

if TYPE_CHECKING:
    from flowactor.security.authority import Authority


AUTHORITY_DAYS: Final = 3650
CERTIFICATE_DAYS: Final = 365

directory_argument = click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
authority_option = click.option(
    "--authority",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("ca"),
    show_default=True,
    metavar="DIR",
    help="Directory of the authority.",
)
days_option = click.option(
    "--days",
    type=click.IntRange(min=1),
    default=CERTIFICATE_DAYS,
    show_default=True,
    help="Days until it expires.",
)
name_option = click.option("--name", help="Name in the audit log. Default: the directory's name.")
role_option = click.option(
    "--role",
    type=click.Choice([role.value for role in Role if role is not Role.NODE]),
    default=Role.OPERATOR.value,
    show_default=True,
    help="What the client may do.",
)
type_option = click.option(
    "--type",
    "types",
    multiple=True,
    metavar="WORKFLOW_TYPE",
    help="Restrict the client to this workflow type. May be repeated.",
)


@click.group()
def cert() -> None:
    """Create and renew certificates for TLS.

    An authority signs the certificates of nodes and clients. Keep its directory off the nodes.
    Pass the directory of a node or client to its --tls option.

    Only 'renew' replaces an existing certificate.
    """


def _open(directory: Path) -> "Authority":
    from flowactor.security.authority import Authority

    return Authority.open(directory)


def _run(as_json: bool, body: Callable[[Output], None]) -> None:
    output = Output(as_json)

    def run() -> Exit:
        body(output)
        return Exit.OK

    call_to_exit(run, output)


def _show(output: Output, directory: Path, certificate: Certificate, now_ns: int) -> None:
    """Print a certificate as one line."""
    account = certificate.account
    expires = json_time(certificate.expires_ns)
    if output.as_json:
        output.json_line(
            {
                "directory": str(directory),
                "name": account.name,
                "role": account.role.value,
                "types": list(account.types),
                "serial": certificate.serial,
                "expires_at": expires,
            }
        )
        return
    types = f" for {', '.join(account.types)}" if account.types else ""
    output.text(f"{directory}: {account.name}, {account.role.value}{types}, until {expires}")
    if warning := certificate.expiry_warning(now_ns):
        output.complain(warning)


@cert.command()
@directory_argument
@click.option("--name", default="flowactor", show_default=True, help="Name of the authority.")
@click.option(
    "--days",
    type=click.IntRange(min=1),
    default=AUTHORITY_DAYS,
    show_default=True,
    help="Days until it expires.",
)
@json_option
def authority(directory: Path, name: str, days: int, as_json: bool) -> None:
    """Create a certificate authority in DIRECTORY."""

    def body(output: Output) -> None:
        from flowactor.security.authority import Authority

        made = Authority.create(directory, name, days, SystemClock().now_ns())
        if output.as_json:
            output.json_line({"directory": str(made.directory), "name": name})
        else:
            output.text(f"{directory}: an authority. Keep {directory}/ca.key secret and safe")

    _run(as_json, body)


@cert.command("node")
@directory_argument
@authority_option
@name_option
@click.option(
    "--host",
    "hosts",
    multiple=True,
    help="Host name or IP address at which browsers reach the node. May be repeated.",
)
@days_option
@json_option
def make_node(
    directory: Path,
    authority: Path,
    name: str | None,
    hosts: tuple[str, ...],
    days: int,
    as_json: bool,
) -> None:
    """Create a node certificate in DIRECTORY."""

    def body(output: Output) -> None:
        now_ns = SystemClock().now_ns()
        account = Account(name or directory.resolve().name, Role.NODE)
        _refuse_overwriting(directory)
        made = _open(authority).issue(directory, account, days=days, now_ns=now_ns, hosts=hosts)
        _show(output, directory, made, now_ns)

    _run(as_json, body)


@cert.command()
@directory_argument
@authority_option
@name_option
@role_option
@type_option
@days_option
@json_option
def client(
    directory: Path,
    authority: Path,
    name: str | None,
    role: str,
    types: tuple[str, ...],
    days: int,
    as_json: bool,
) -> None:
    """Create a client certificate in DIRECTORY."""

    def body(output: Output) -> None:
        now_ns = SystemClock().now_ns()
        account = Account(name or directory.resolve().name, Role.parse(role), types)
        _refuse_overwriting(directory)
        made = _open(authority).issue(directory, account, days=days, now_ns=now_ns)
        _show(output, directory, made, now_ns)

    _run(as_json, body)


def _refuse_overwriting(directory: Path) -> None:
    if (directory / "tls.crt").exists():
        raise ConfigurationError(
            f"{directory} already has a certificate: use"
            f" `flowactor cert renew {last_argument(str(directory))}`, or"
            " another directory"
        )


@cert.command()
@click.argument("directories", nargs=-1, required=True, type=click.Path(path_type=Path))
@authority_option
@click.option(
    "--from",
    "former",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help="The authority that issued them, if --authority is a new one.",
)
@days_option
@json_option
def renew(
    directories: tuple[Path, ...], authority: Path, former: Path | None, days: int, as_json: bool
) -> None:
    """Replace the certificates in DIRECTORIES with new ones with the same rights.

    Nodes use the new ones without a restart. The old ones stay valid until they expire.

    The name, role, types and hosts stay the same. Revoked certificates are refused, and so are
    certificates from another authority unless --from names it.
    """

    def body(output: Output) -> None:
        """Check all directories first, so that a refusal leaves every certificate unchanged."""
        from flowactor.security.authority import read_certificate

        signer = _open(authority)
        now_ns = SystemClock().now_ns()
        for directory in directories:
            _open(former or authority).check_renewable(directory)
        for directory in directories:
            old, hosts = read_certificate(directory)
            made = signer.issue(
                directory, old.account, days=days, now_ns=now_ns, hosts=hosts, renews=old.serial
            )
            _show(output, directory, made, now_ns)

    _run(as_json, body)


@cert.command()
@click.argument("directories", nargs=-1, required=True, type=click.Path(path_type=Path))
@json_option
def show(directories: tuple[Path, ...], as_json: bool) -> None:
    """Show the certificates in DIRECTORIES, and when they expire."""

    def body(output: Output) -> None:
        from flowactor.security.authority import read_certificate

        for directory in directories:
            # ``read_certificate`` returns the certificate and its host names.
            _show(output, directory, read_certificate(directory)[0], SystemClock().now_ns())

    _run(as_json, body)


@cert.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False), required=False)
@click.option("--name", default="", help="Revoke all certificates with this name instead.")
@authority_option
@json_option
def revoke(directory: Path | None, name: str, authority: Path, as_json: bool) -> None:
    """Revoke the certificate in DIRECTORY, with all its renewals.

    Adds them to the file 'revoked' of the authority. Copy that file to the --tls directory of each
    node.
    """
    if (directory is None) == (not name):
        raise click.UsageError("give either a DIRECTORY or --name")

    def body(output: Output) -> None:
        from flowactor.security.authority import read_certificate

        signer = _open(authority)
        if directory is None:
            who = name
            serials = signer.serials_of(name)
        else:
            certificate = read_certificate(directory)[0]
            who = certificate.account.name
            serials = signer.renewals_of(certificate.serial)
        if not serials:
            raise ConfigurationError(f"{authority}/issued lists no certificate of {name!r}")
        # This takes effect on a node only once the operator has copied the file there.
        signer.revoke(serials, who, SystemClock().now_ns())
        path = str(signer.directory / "revoked")
        if output.as_json:
            output.json_line({"serials": serials, "list": path})
        else:
            output.text(f"{who} is revoked: copy {path} to all nodes")

    _run(as_json, body)


@cert.command()
@directory_argument
@json_option
def browser(directory: Path, as_json: bool) -> None:
    """Export the certificate in DIRECTORY for a browser.

    Writes DIRECTORY/browser.p12, and prints its password.
    """

    def body(output: Output) -> None:
        from flowactor.security.authority import write_for_browser

        password = SystemEntropy().token_hex(12)
        path = write_for_browser(directory, password)
        if output.as_json:
            output.json_line({"file": str(path), "password": password})
        else:
            output.text(f"import {path} with the password {password}")

    _run(as_json, body)


@cert.command()
@click.argument("name")
@click.option(
    "--file",
    "path",
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path("tokens"),
    show_default=True,
    help="The token file to add to. Pass it to a node with --tokens.",
)
@role_option
@type_option
@json_option
def token(name: str, path: Path, role: str, types: tuple[str, ...], as_json: bool) -> None:
    """Create a token for NAME, and print it.

    A line with the token's hash is added to the file. To revoke the token, delete that line.
    """

    def body(output: Output) -> None:
        from flowactor.security.tokens import add_token

        made = new_token(SystemEntropy().token_hex(32))
        add_token(path, Tokens.line_of(made, Account(name, Role.parse(role), types)))
        shown: dict[str, Any] = {"name": name, "role": role, "types": list(types), "token": made}
        if output.as_json:
            output.json_line(shown)
        else:
            output.text(made)

    _run(as_json, body)
