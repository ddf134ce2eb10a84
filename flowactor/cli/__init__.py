"""The ``flowactor`` command line. Its reference is ``docs/reference/cli.md``.

``main`` is the entry point, ``commands`` has one module for each group of commands, and ``demo``
and ``dev`` are the two commands that run nodes in child processes. The other modules provide shared
options, output, and the process handling of a node.

Each command is imported on first use. Commands send arguments as JSON, and the node converts them,
so a command does not need the app's types. These rules hold:

1. stdout contains only the result; with ``--json`` it is JSON or empty.
2. Every expected error is one line on stderr. A traceback is a bug.
3. ``docs/reference/cli.md`` lists every command, each command and option has a help text, and the
   main help text has every exit code (checked by a test).
4. Output is flushed after every line, so that readers of a pipe get it at once.
"""

from flowactor.cli.main import main

__all__ = ["main"]
