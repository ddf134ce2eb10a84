"""Internal names that the benchmarks need, and that 0.2.0 has in other modules."""

try:
    from flowactor.cli.commands.node import settle_garbage_collector
    from flowactor.workflow.engine.scheduler import Scheduler
except ModuleNotFoundError:
    from flowactor.cli.node_command import settle_garbage_collector
    from flowactor.workflow.scheduler import Scheduler

__all__ = ["Scheduler", "settle_garbage_collector"]
