"""LangGraph: checkpoints that are stored in the cluster, and graphs that continue after a crash."""

from flowactor.ext.extras import require

require("langgraph", "langgraph")

from flowactor.ext.langgraph.resuming import invoke
from flowactor.ext.langgraph.saver import Saver
from flowactor.ext.langgraph.threads import GraphThread

__all__ = ["GraphThread", "Saver", "invoke"]
