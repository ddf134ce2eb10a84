"""A minimal init process, for a node or worker that is the first process of its container.

That process inherits all orphans, such as the background jobs of programs that steps run, and must
reap them. The node cannot do that itself, because it would also take the exit codes that steps are
waiting for. This file is a program of its own, and imports only the standard library.
"""

import os
import signal
import sys
from typing import Final

_SIGNALS: Final = signal.valid_signals() - {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}
_FROM_TERMINAL: Final = 128
"""``SI_KERNEL``. Such a signal goes to the whole process group, so the node has it already."""


def fork_if_init() -> None:
    """If this process has the id 1, continue in a child. Call it before any thread is started."""
    if os.getpid() == 1:
        # The signals stay blocked across ``execv``, which ``sigwaitinfo`` in ``_serve`` relies on.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        if child := os.fork():
            os.execv(sys.executable, [sys.executable, "-I", "-S", __file__, str(child)])  # noqa: S606
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _serve(child: int) -> int:
    """Forward signals and reap processes until the child ends. Return its exit code."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == child:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code  # as in a shell: 128 plus the signal's number
        if pid:
            continue  # an orphan was reaped, and more may have ended
        received = signal.sigwaitinfo(_SIGNALS)
        if received.si_signo != signal.SIGCHLD and received.si_code != _FROM_TERMINAL:
            os.kill(child, received.si_signo)


if __name__ == "__main__":
    sys.exit(_serve(int(sys.argv[1])))
