"""A directory that a later version has used is refused with the version to install."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import LEVEL


@fa.workflow(version=1)
class Empty:
    async def run(self) -> None: ...


APP = fa.App([Empty])


async def run_node(data, level: int, *, forever: bool) -> None:
    config = fa.NodeConfig(listen="127.0.0.1:0", data=data, bootstrap=True)
    async with fa.Node(APP, config, fa.World(level=level)) as node:
        while True:
            await node.client.execute(Empty.run)
            groups = (await node.client.status()).groups
            if not forever and len(groups) == 2 and all(group.leader for group in groups):
                return


@pytest.mark.long
@pytest.mark.parametrize("lost", ["nothing", "state-0.db*", "state-1.db*", "state-*.db*"])
async def test_a_level_that_only_the_log_knows(tmp_path, lost):
    """If the process dies right after the level has risen, the files of the state do not tell it.
    The next process of an older version reads it from the log, before anything that it cannot read.
    """
    await run_node(tmp_path, LEVEL + 1, forever=False)
    for file in tmp_path.glob(lost):
        file.unlink()
    with pytest.raises((fa.StorageError, ExceptionGroup)) as caught, trio.fail_after(30):
        await run_node(tmp_path, LEVEL, forever=True)
    refused = [error for error in leaves(caught.value) if isinstance(error, fa.StorageError)]
    assert refused
    for error in refused:
        assert f"is at level {LEVEL + 1}, but this flowactor supports only level {LEVEL}:" in str(
            error
        )


def leaves(error):
    """Both groups may refuse the directory, and the client may notice its end."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]
