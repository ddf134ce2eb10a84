"""Repeats the work of ``manage.py`` in the processes that ``manage.py flowactor`` starts.

Before it hands over to Django, that script may extend ``sys.path``, install an importer for
class-based settings, or replace a database driver. A new process inherits none of this. So it runs
the script again with the same arguments, up to the point where flowactor's command would begin.

**Why not fork the node.** It has threads.
"""

import json
import logging
import os
import runpy
import sys
from pathlib import Path
from typing import Final

from django.apps import apps
from django.conf import settings

from flowactor.extending import is_importing_main

_LOGGER: Final = logging.getLogger("flowactor")
_VARIABLE: Final = "FLOWACTOR_MANAGE_SCRIPT"
"""An environment variable with the script, its arguments and ``sys.path``, in JSON."""
_IS_REPEATING: Final = [False]


class _CommandReached(BaseException):
    """Ends the script once it has prepared the project."""


def begin_command() -> bool:
    """Call this when the command line reaches flowactor's command. Returns False if the command
    must not run, because a child process is importing a script that has no guard for its main code.
    """
    if _IS_REPEATING[0]:
        raise _CommandReached
    if is_importing_main():
        return False
    main = sys.modules["__main__"]
    # Any other program that calls ``execute_from_command_line`` may do much more than prepare.
    is_command_line = sys.argv[1:2] == ["flowactor"]
    script = getattr(main, "__file__", None) if is_command_line else None
    module = main.__spec__.name if script and main.__spec__ else None
    arguments = _original_arguments(script, module)
    os.environ[_VARIABLE] = json.dumps([script, module, arguments, list(map(str, sys.path))])
    return True


def _original_arguments(script: str | None, module: str | None) -> list[str]:
    """Return ``sys.argv`` as the script got it. The script may have removed options of its own."""
    name = module.removesuffix(".__main__") if module else Path(script or "").name
    for index, word in enumerate(sys.orig_argv):
        if Path(word).name == name:
            return [sys.argv[0], *sys.orig_argv[index + 1 :]]
    return sys.argv


def repeat() -> None:
    """Run the script that has started this process's parent, if there is one. It sets up Django."""
    if _VARIABLE not in os.environ or settings.configured:
        return
    script, module, arguments, path = json.loads(os.environ[_VARIABLE])
    sys.path[:] = dict.fromkeys([*path, *sys.path])
    own_arguments, sys.argv = sys.argv, arguments
    _IS_REPEATING[0] = True
    try:
        if module:
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        elif script:
            runpy.run_path(script, run_name="__main__")
    except _CommandReached:
        pass
    except (Exception, SystemExit):  # the script may raise anything
        if apps.loading:  # the project itself has failed, and Django cannot be set up twice
            raise
        # The script may claim something that the parent holds, such as a debugger's port.
        _LOGGER.warning(
            "%s has failed in a child process, which continues without the rest of that script",
            script,
            exc_info=True,
        )
    finally:
        _IS_REPEATING[0] = False
        sys.argv = own_arguments
