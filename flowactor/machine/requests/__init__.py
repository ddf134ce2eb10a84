"""The requests of clients. Each file has one subject; each class is a record and its rule.

``apply`` changes the state and returns the reply. It must not raise: an exception would stop the
group on every node.
"""

from flowactor.machine.requests.cancel_once import CancelOnce
from flowactor.machine.requests.claim_retry import ClaimRetry
from flowactor.machine.requests.control import (
    CONTROLS,
    CancelRun,
    DeleteRun,
    DiscardMessages,
    PauseRun,
    RedeliverMessages,
    RerunCall,
    ResumeRun,
    RetryRun,
    ReuseCall,
    RunControl,
    SkipMessage,
    TerminateRun,
)
from flowactor.machine.requests.fork import ForkRun
from flowactor.machine.requests.imports import ImportRun
from flowactor.machine.requests.promise import SettlePromise
from flowactor.machine.requests.signal import SignalRun
from flowactor.machine.requests.start import StartRun
from flowactor.machine.requests.update import UpdateRun
from flowactor.machine.requests.variables import CompareAndSetVariable, WriteVariable

__all__ = [
    "CONTROLS",
    "CancelOnce",
    "CancelRun",
    "ClaimRetry",
    "ClientRequest",
    "CompareAndSetVariable",
    "DeleteRun",
    "DiscardMessages",
    "ForkRun",
    "ImportRun",
    "PauseRun",
    "RedeliverMessages",
    "RerunCall",
    "ResumeRun",
    "RetryRun",
    "ReuseCall",
    "RunControl",
    "SettlePromise",
    "SignalRun",
    "SkipMessage",
    "StartRun",
    "TerminateRun",
    "UpdateRun",
    "WriteVariable",
]

ClientRequest = (
    StartRun
    | SignalRun
    | ForkRun
    | ClaimRetry
    | ImportRun
    | UpdateRun
    | SettlePromise
    | RunControl
    | CancelOnce
    | WriteVariable
    | CompareAndSetVariable
)
