"""Makes the missing archives for the recordings in some test modules (see ``recordings.py``).

Usage: ``python -m tests.released.make_recordings VERSION MODULE...``. The release must be able to
run at the levels of those recordings, and to import the modules.
"""

import json
import sys
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
import trio.testing

from tests.cluster.harness import OUTSIDE, cluster
from tests.released.packing import pack, run_with_release
from tests.released.recordings import Recording


async def make(recording: Recording, folder: Path) -> None:
    OUTSIDE.reset()
    async with cluster(folder, recording.app, level=recording.level, **recording.options) as c:
        result = await recording.record(c)
    facts = {"seconds": trio.current_time(), "result": result}
    (folder / "facts.json").write_text(json.dumps(facts))
    pack(folder, recording.archive)


def make_missing(module: str) -> None:
    for value in list(vars(import_module(module)).values()):
        for each in value.values() if isinstance(value, dict) else [value]:
            if isinstance(each, Recording) and not each.archive.exists():
                with TemporaryDirectory() as folder:
                    clock = trio.testing.MockClock(autojump_threshold=0)
                    trio.run(make, each, Path(folder), clock=clock)


def main(version: str, *modules: str) -> None:
    if version != "--released":
        run_with_release(version, __spec__.name, "--released", *modules)
        return
    for module in modules:
        make_missing(module)


if __name__ == "__main__":
    main(*sys.argv[1:])
