"""Kills a process before each of its SQL statements in turn."""

import gc
import itertools
import os
import signal
import traceback
import warnings

STATEMENTS_MAX = 200


def is_killed(number, function, watch, damage=None):
    """Call ``function`` in a forked process, which gets SIGKILL before statement ``number``,
    counted from 0. Returns False if the function has fewer statements, and so has finished.

    ``watch(tick)`` runs in the child, and must arrange for ``tick()`` to be called before each
    statement and commit. The child must not use connections that its parent has opened.
    With ``damage``, that is called instead, and the child is killed once it has dealt with it.
    """
    assert number < STATEMENTS_MAX, "the statements do not end"
    counter, damaged = itertools.count(), []

    def kill():
        os.kill(os.getpid(), signal.SIGKILL)

    def tick(*_):
        if next(counter) == number:
            damaged.append((damage or kill)())

    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # other threads
        child = os.fork()
    if child == 0:
        code = 1
        try:
            gc.disable()  # a collection would copy the parent's memory
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(60)
            watch(tick)
            function()
            tick()  # after the last commit
            code = 0
        except BaseException:  # noqa: BLE001 - the child must never return into pytest
            os.write(2, traceback.format_exc().encode())
        finally:
            if damaged:
                kill()
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, -signal.SIGKILL), "the child has failed: see its output"
    return code != 0
