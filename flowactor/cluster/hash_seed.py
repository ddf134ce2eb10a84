"""Tells the user if a node that is embedded in their program runs with a random hash seed.

The seed affects the iteration order of sets, which must be the same when a workflow is replayed.
``flowactor node`` restarts itself with a fixed seed, but an embedded node cannot do that.
``workflow.guards.set_order`` recompiles workflow code to fix the order, which leaves a risk only in
code that it does not recompile.
"""

import os
import sys
from typing import Final

from flowactor.observability.events import HashSeedNotFixed, Observer, SetOrderNotGuaranteed
from flowactor.workflow import App
from flowactor.workflow.guards.set_order import unordered_code

_ADVICE: Final = (
    "This process has a random hash seed. If a library or a function without source code iterates"
    " over a set for a workflow, the order changes with a restart and the run is parked. Start all"
    " processes that embed a node with PYTHONHASHSEED=0."
)


def report_hash_seed(app: App, observe: Observer) -> None:
    """Report a random hash seed. It is a warning if a workflow is known to use code that was not
    recompiled.
    """
    seed = "" if sys.flags.ignore_environment else os.environ.get("PYTHONHASHSEED", "")
    if not sys.flags.hash_randomization or seed.isdigit():
        return
    code = {name for each in app.definitions for name in unordered_code(each.cls)}
    if code:
        observe(SetOrderNotGuaranteed(", ".join(sorted(code)), _ADVICE))
    else:
        observe(HashSeedNotFixed(_ADVICE))
