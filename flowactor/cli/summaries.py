"""The first sentence of each command's help, so that ``flowactor --help`` imports no command.

A test compares them with the commands' docstrings.
"""

from typing import Final

SUMMARIES: Final = {
    "backup": "Create, list, verify and restore backups of a running cluster.",
    "bulk": "Wait for a bulk operation to finish, and print its report.",
    "cancel": "Request the cancellation of a run.",
    "cert": "Create and renew certificates for TLS.",
    "check": "Report which open runs the new code would park.",
    "debounce": "Combine a burst of calls into one run of TYPE.",
    "delete": "Delete a run that has ended, with its history and result.",
    "demo": "Show how a cluster survives the failure of a node.",
    "dev": "Run a development node that reloads on changes.",
    "discard": "Delete failed messages of a keyed actor permanently, without handling them.",
    "events": "Print events as they happen.",
    "export": "Write the histories of runs to a file.",
    "fork": "Retry from the failed step, in a new run that keeps the earlier results.",
    "groups": "Show and change the groups among which runs are distributed.",
    "health": "Check that a node answers, is ready, or is safe to stop.",
    "import": "Import closed runs from exported files or folders.",
    "keys": "Create and rotate the keys that encrypt stored values.",
    "level": "Keep the option of going back during an upgrade of flowactor.",
    "list": "List the runs that match all TERMS, newest first.",
    "members": "Show and change the nodes of the cluster.",
    "node": "Run a node until Ctrl-C or SIGTERM.",
    "pause": "Hold a run where it is until it is resumed.",
    "query": "Call the query NAME of a run and print the answer.",
    "queues": "Show, change and pause queues.",
    "redeliver": (
        "Let a keyed actor handle its failed messages again, after the messages that are waiting."
    ),
    "reject": "Answer a promise with the error PromiseRejected(REASON).",
    "replay": "Check that the current code can continue exported runs.",
    "resolve": "Answer a promise with a value.",
    "restore": "Create a new cluster from what is left of a lost one.",
    "result": "Wait until a run ends, and print its result.",
    "resume": "Continue a paused run, or a parked one after the cause has been fixed.",
    "retry": "Retry a failed run from its failed step.",
    "retry-now": "Retry the failed steps of a run now, without waiting for their back-off.",
    "schedules": "Show, create and control schedules.",
    "show": "Show a run in detail: owner, steps, timers, children, history.",
    "signal": "Send the signal NAME to a run.",
    "signal-all": "Send the signal NAME once to every open run that matches a search.",
    "simulate": "Test a workflow against simulated failures.",
    "skip": "Give up the message in which a keyed actor waits or is parked.",
    "start": "Start a workflow of type TYPE.",
    "status": "Show the nodes and groups of the cluster.",
    "stream": "Print the values of a run's stream NAME, one per line.",
    "terminate": "End a run immediately, without running any more of its code.",
    "update": "Call the update NAME of a run and print its result.",
    "versions": "Show which versions have open runs, and where.",
    "worker": "Execute steps with a label until Ctrl-C or SIGTERM.",
    "workers": "Show the connected workers, and the steps that wait for them.",
}
