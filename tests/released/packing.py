"""Packs the directories of nodes into a fixture, and runs a module with the code of a release."""

import io
import lzma
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.released.releases import HERE, RELEASES, archive_of

HARNESS = "tests/cluster/harness.py"


def pack(folder: Path, archive: Path) -> None:
    """Leave out the files that belong to a running process. An archive is never overwritten."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for path in sorted(folder.rglob("*")):
            if path.is_file() and not path.name.endswith(("-shm", "lock")):
                member = tarfile.TarInfo(path.relative_to(folder).as_posix())
                member.size = path.stat().st_size
                tar.addfile(member, io.BytesIO(path.read_bytes()))
    archive.parent.mkdir(exist_ok=True)
    with archive.open("xb") as file:
        file.write(lzma.compress(packed.getvalue(), preset=9 | lzma.PRESET_EXTREME))
    sys.stderr.write(f"{archive.name}: {archive.stat().st_size} bytes\n")


def run_with_release(version: str, module: str, *arguments: str) -> None:
    """Run a module of the tests in a process that imports the released ``flowactor``. The harness
    for clusters is also the release's own, since today's harness may set newer options.
    """
    with TemporaryDirectory() as folder:
        with tarfile.open(archive_of(version)) as archive:
            archive.extractall(folder, filter="data")
        show = ["git", "show", f"{RELEASES[version]['commit']}:{HARNESS}"]
        Path(folder, HARNESS).parent.mkdir(parents=True)
        Path(folder, HARNESS).write_bytes(subprocess.check_output(show, cwd=HERE))
        checkout = Path(folder, "checkout")  # keeps its real path out of stored tracebacks
        checkout.symlink_to(HERE.parents[1])
        environment = os.environ | {"PYTHONPATH": str(checkout)}
        command = [sys.executable, "-m", module, *arguments]
        subprocess.check_call(command, cwd=folder, env=environment)
