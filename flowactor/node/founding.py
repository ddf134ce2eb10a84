"""Refuses to found a cluster if the app's database shows that a stopped one should be used."""

from collections.abc import Sequence

import trio

from flowactor.errors import ConfigurationError
from flowactor.node_config import NodeConfig
from flowactor.workflow.outboxes import FoundingCheck, HeldOutbox


async def check_outboxes(checks: Sequence[FoundingCheck], config: NodeConfig, cluster: str) -> None:
    """Call the checks of an app's outboxes before ``cluster`` is founded. Each may take a while.

    Raises:
        ConfigurationError: an outbox belongs to a stopped cluster, and ``config.take_over`` does
            not confirm the takeover.
    """
    given = [code for code in config.take_over.split(",") if code]
    held: list[HeldOutbox] = []

    async def ask(check: FoundingCheck) -> None:
        if (outbox := await check(cluster, given)) is not None:
            held.append(outbox)

    async with trio.open_nursery() as nursery:
        for check in checks:
            nursery.start_soon(ask, check)
    if not held:
        return
    codes = ",".join(sorted({*given, *(outbox.code for outbox in held)}))
    confirmation = (
        f"run `{config.command} --take-over {codes}`"
        if config.command
        else f"start once with NodeConfig(take_over={codes!r})"
    )
    raise ConfigurationError(
        f"{config.data} is new, but {', and '.join(sorted(each.description for each in held))}. A"
        " new cluster would not have its waiting runs and tasks. Start the node with that cluster's"
        " data directory, and keep the directory in a place that survives deploys, or restore a"
        f" backup. If you do not need the old runs, {confirmation}"
    )
