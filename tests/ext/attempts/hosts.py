"""Forks nodes and workers from a process that has imported Django and flowactor already.

The arguments of a start are a management command, or ``embedded`` and the address of a node.
"""

import sys


async def embed(address):
    """Run a node inside an asyncio program until SIGTERM, as a web server would."""
    import asyncio
    import signal

    import flowactor as fa
    from tests.ext.attempts.project import app

    is_stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, is_stopped.set)
    config = fa.NodeConfig(data="data-1", listen=address, bootstrap=True, processes=1)
    async with fa.Node(app, config):
        await is_stopped.wait()


def main():
    # Each process of a pool imports this module too, and needs none of these.
    import asyncio
    import gc
    from importlib import import_module

    import django
    from django.core.management import execute_from_command_line

    import flowactor.cli.commands.node
    import flowactor.cli.commands.worker  # noqa: F401
    from flowactor._support.lazy_names import import_everything
    from tests.processes.warm import become, serve

    import_everything()
    for name in ("db.models", "db.backends.postgresql.base", "urls", "template", "utils.log"):
        import_module(f"django.{name}")
    gc.freeze()
    wanted = serve(sys.stdin.buffer)
    if wanted is None:
        return
    become(wanted)
    command, *arguments = wanted["arguments"]
    if command == "embedded":
        django.setup()
        asyncio.run(embed(*arguments))
    else:
        execute_from_command_line(["manage.py", "flowactor", command, *arguments])


if __name__ == "__main__":
    main()
