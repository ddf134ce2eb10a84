"""Runs workflow code, and everything else that calls users' classes, away from the engine.

The engine (Raft, storage, connections, run actors) sends requests to this workflow side, and gets
answers. Only records cross in between, so the engine neither calls nor holds objects of users.

- **Tickets detect stale answers.** A ticket identifies the interpreter, the epoch and the position.
  If the run has changed since the request, the answer and the interpreter are discarded. Only
  queries are still answered.
- **One thread serves all runs.** If a request occupies it for ``CODE_DISPLACED_SECONDS``, a new
  thread takes over the other runs.
- **Each call has a time limit** of ``CODE_CPU_SECONDS`` of CPU time and ``CODE_SECONDS`` in total.
  After that the code is abandoned. The owner replays the history and tries up to ``CODE_TRIES_MAX``
  times before it parks the run. A query fails after ``CODE_REQUEST_SECONDS`` without affecting its
  run.
- **Only ``CODE_LOOPS_MAX`` slow calls compute at once,** because a bug usually hits many runs. The
  others are interrupted and retried one by one, which does not count as a try.

**Why.** In Raft's event loop, a ``time.sleep(5)`` or an endless loop in workflow code would stop
the whole node. A thread for each run would need a stack for each idle run. Processes could not
share modules and step functions with the program. Run actors stay in the engine because they need
its current state.

**Costs.** Each activation needs two thread switches, and validating arguments with a user's class
needs another. Several endless loops at once make every thread wait longer for the GIL.

**Reconsider if** Python runs without the GIL.
"""

from flowactor.cluster.user_code.hosted_actor import query_rows
from flowactor.cluster.user_code.hosted_run import HostedRun, history_events, query_history
from flowactor.cluster.user_code.inline import InlineCode
from flowactor.cluster.user_code.interface import (
    Activate,
    Activated,
    Answer,
    Blocked,
    CallQuery,
    CaughtUp,
    CodeSource,
    Crashed,
    Diverged,
    FindSteps,
    Follow,
    OnAnswer,
    Paused,
    Proceed,
    QueryAnswered,
    Replay,
    Request,
    RunCode,
    StepsFound,
    Ticket,
    UserCode,
)
from flowactor.cluster.user_code.threads import OpenCode, open_code
from flowactor.cluster.user_code.watchdog import CodeLimits

__all__ = [
    "Activate",
    "Activated",
    "Answer",
    "Blocked",
    "CallQuery",
    "CaughtUp",
    "CodeLimits",
    "CodeSource",
    "Crashed",
    "Diverged",
    "FindSteps",
    "Follow",
    "HostedRun",
    "InlineCode",
    "OnAnswer",
    "OpenCode",
    "Paused",
    "Proceed",
    "QueryAnswered",
    "Replay",
    "Request",
    "RunCode",
    "StepsFound",
    "Ticket",
    "UserCode",
    "history_events",
    "open_code",
    "query_history",
    "query_rows",
]
