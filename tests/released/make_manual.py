"""Archives the manual of a release, and records what the programs of its pages print.

    python -m tests.released.make_manual VERSION

The release must be in ``releases.json``, and its package must be archived.
"""

import json
import lzma
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.docs.blocks import ROOT
from tests.released.manual.archive import ARCHIVED, comparable, manual_of, outputs_file
from tests.released.releases import RELEASES, archive_of, manual_archive_of


def record_outputs(version: str) -> None:
    """The integrations are left out, because their output also depends on other libraries."""
    manual, outputs = manual_of(version), {}
    with TemporaryDirectory() as package, tarfile.open(archive_of(version)) as archive:
        archive.extractall(package, filter="data")
        for page in manual.programs(integrations=False):
            with TemporaryDirectory() as folder:
                outputs[page] = comparable(manual.run_program(page, Path(folder), Path(package)))
    outputs_file(version).write_text(json.dumps(outputs, indent=1) + "\n")


def main(version: str) -> None:
    command = ["git", "archive", RELEASES[version]["commit"], "--", *ARCHIVED]
    files = subprocess.check_output(command, cwd=ROOT)
    manual_archive_of(version).write_bytes(lzma.compress(files, preset=9 | lzma.PRESET_EXTREME))
    record_outputs(version)


if __name__ == "__main__":
    main(*sys.argv[1:])
