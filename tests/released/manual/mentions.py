"""Checks the commands and Python names that a page mentions, without running them."""

import ast
import inspect
import re
import shlex
from collections.abc import Iterator
from operator import attrgetter

import click

import flowactor
from flowactor.cli import main
from tests.docs.markup import CODE

COMMAND = re.compile(
    r"(?m)(?:^ *|`|\$ |-m |manage\.py |&& |-- )(?:\w+=\S+ )*flowactor ([a-z][^`\n]*)"
)
NOT_COMMANDS = ("could not ",)
"""Messages that begin with the word "flowactor"."""
SHELL_SYNTAX = re.compile(r" (?:[#<>|]|&&|\.\.\.).*")
NAME = re.compile(r"(?<![\w./-])fa\.(\w+(?:\.\w+)*)")


def code_of(text: str) -> list[str]:
    """The page's blocks and inline code, with continued lines joined."""
    return [
        code.replace("\\\n", " ") if code.count("`") > 2 else " ".join(code.split())
        for code in CODE.findall(text)
    ]


def commands_in(text: str) -> list[str]:
    """The command lines, without the word "flowactor"."""
    found = [line for code in code_of(text) for line in COMMAND.findall(code)]
    return [SHELL_SYNTAX.sub("", line) for line in found if not line.startswith(NOT_COMMANDS)]


def parse_command(line: str) -> None:
    """Raise ``click.UsageError`` unless the command exists and takes these options and arguments.

    A mention may leave out required arguments, and has placeholders for most values. So only
    choices are validated, and nothing is converted or opened.
    """
    command, words = main, shlex.split(line)
    while isinstance(command, click.Group) and words:
        _, command, words = command.resolve_command(click.Context(command), words)
    context = click.Context(command)
    try:
        values, extra, _ = command.make_parser(context).parse_args(words)
    except click.BadOptionUsage as error:
        if error.option_name != words[-1]:  # as in "the option `flowactor node --join`"
            raise
        return
    if extra:
        raise click.UsageError(f"too many arguments: {extra}")
    for parameter in command.params:
        value = values.get(parameter.name)
        if isinstance(parameter.type, click.Choice) and isinstance(value, str):
            parameter.type.convert(value, parameter, context)


def command_faults(text: str) -> Iterator[str]:
    for line in commands_in(text):
        try:
            parse_command(line)
        except click.UsageError as error:
            yield f"flowactor {line}: {error.format_message()}"


def keywords_of_call(code: str) -> list[str]:
    """The keywords of the call with which the code begins. Empty if it is not a valid call."""
    for end in re.finditer(r"\)", code):
        try:
            call = ast.parse(code[: end.end()], mode="eval").body
        except SyntaxError:
            continue
        return [each.arg for each in getattr(call, "keywords", ()) if each.arg]
    return []


def name_faults(text: str) -> Iterator[str]:
    """Each name like ``fa.Queue`` that is gone, and each keyword that it no longer takes."""
    for code in code_of(text):
        for mention in NAME.finditer(code):
            try:
                found = attrgetter(mention[1])(flowactor)
                is_called = code[mention.end() :].startswith("(")
                if is_called and (keywords := keywords_of_call(code[mention.start() :])):
                    inspect.signature(found).bind_partial(**dict.fromkeys(keywords))
            except (AttributeError, TypeError) as error:
                yield f"{mention[0]}: {error}"
