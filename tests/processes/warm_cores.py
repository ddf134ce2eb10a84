"""Like ``warm``, for ``flowactor node --cores``, whose processes would each import everything.

The checks of the command, the supervisor and its processes are all the real code in real processes.
Only the launch differs: where they would execute Python again, they continue in a fork. The tests
in ``test_cores.py`` cover the real launch.
"""

import atexit
import gc
import json
import os
import signal
import subprocess
import sys
import traceback
import warnings
from pathlib import Path
from types import SimpleNamespace

from flowactor._support.lazy_names import import_everything
from flowactor.cli import main as command_line
from flowactor.cli.commands import node  # noqa: F401 - imported before the fork
from flowactor.cli.cores import supervisor
from flowactor.node.directories import core_directories
from tests.processes import machines, warm  # noqa: F401


def run_command(arguments):
    """Run the command line, and end this process without returning to the caller."""
    code = 1
    try:
        command_line(arguments, prog_name="python -m flowactor")
    except SystemExit as end:
        code = end.code or 0
    except BaseException:  # noqa: BLE001
        sys.excepthook(*sys.exc_info())
    finally:
        atexit._run_exitfuncs()
        os._exit(code)


def plan_of(arguments):
    """Run the command until it would become the supervisor. Exits if it refuses to start."""
    reading, writing = os.pipe()

    def execve(_path, _arguments, environment):
        os.write(writing, environment[supervisor.VARIABLE].encode())
        os._exit(0)

    if not (child := os.fork()):
        os.execve = execve
        run_command(arguments)
    if status := os.waitpid(child, 0)[1]:
        sys.exit(os.waitstatus_to_exitcode(status))
    return json.loads(os.read(reading, 65536))


def fork_process(arguments, *, env, stdout, stderr, pass_fds, start_new_session):
    """What ``subprocess.Popen`` does for the supervisor."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))
    if child := os.fork():
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return SimpleNamespace(pid=child)
    try:
        if start_new_session:
            os.setsid()
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, signal.SIG_DFL)
        os.dup2(stdout or 1, 1)
        os.dup2(stderr or 2, 2)
        for file in {*range(3, 100)}.difference(pass_fds):
            os.closerange(file, file + 1)
        os.environ.update(env)
        index = json.loads(env[supervisor.VARIABLE])["index"]
        Path("/proc/self/comm").write_text(f"process {index}")
        run_command(arguments)
    finally:
        traceback.print_exc()
        os._exit(1)


def log_through_pipe():
    """As in a container."""
    reading, writing = os.pipe()
    subprocess.run(["sh", "-c", "exec 3<&0; cat <&3 >&2 &"], stdin=reading, check=True)
    os.dup2(writing, 2)


def main():
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    import_everything()
    gc.freeze()
    if wanted := warm.serve(sys.stdin.buffer):
        warm.become(wanted)
        arguments = wanted["arguments"]
        data, cores = (arguments[arguments.index(name) + 1] for name in ("--data", "--cores"))
        log_through_pipe()
        if cores == "1" and not core_directories(Path(data)):
            run_command(arguments)
        plan = plan_of(arguments)
        supervisor.subprocess = SimpleNamespace(Popen=fork_process)
        os._exit(supervisor.Supervisor(arguments, plan).run())


if __name__ == "__main__":
    main()
