"""LangGraph: checkpoints that are stored in the cluster, and graphs that continue after a crash.

As in LangGraph, a *thread* is one conversation, and a *channel* is one field of its state.
LangGraph's checkpoints list the version of each channel at one moment.
"""

from flowactor.ext.extras import require

require("langgraph", "langgraph")

from flowactor.ext.langgraph.resuming import invoke
from flowactor.ext.langgraph.saver import Saver
from flowactor.ext.langgraph.threads import GraphThread

__all__ = ["GraphThread", "Saver", "invoke"]
