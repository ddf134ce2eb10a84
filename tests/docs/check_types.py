"""Checks the examples of the docs with mypy and pyright. It needs the ``docs`` extra.

python -m tests.docs.check_types [PAGE ...]
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.docs.blocks import DOCS, PAGES, ROOT, files_of, name

MYPY_OPTIONS = "# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls\n"
"""Examples need not annotate every function. Their bodies are checked anyway."""
ANY_MODULE = "from typing import Any\n\ndef __getattr__(name: str) -> Any: ...\n"


def write_package(page, folder, root=ROOT):
    """Save the page's files as a package, because several pages may use the same file name."""
    package = "page_" + re.sub(r"\W", "_", name(page, root).removesuffix(".md"))
    files = files_of(page, fragments=True)
    if not files:
        return
    (folder / package).mkdir()
    (folder / package / "__init__.py").touch()
    siblings = "|".join(file.removesuffix(".py") for file in files)
    for file, code in files.items():
        qualified = re.sub(rf"(?m)^from ({siblings}) import", rf"from {package}.\1 import", code)
        (folder / package / file).write_text(qualified + MYPY_OPTIONS)


def write_packages(pages, folder, root=ROOT):
    """Save the pages below ``root`` and stubs for what they import. Returns the paths to check."""
    for page in pages:
        write_package(page, folder, root)
    (folder / "pandas.pyi").write_text(ANY_MODULE)  # it is too large to install for one recipe
    (folder / "my_workflows.pyi").write_text(ANY_MODULE)  # it stands for the reader's own code
    return sorted(map(str, folder.iterdir()))


def main(arguments):
    pages = [Path(argument).resolve() for argument in arguments] or PAGES
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        packages = write_packages(pages, folder)
        paths = [str(path) for path in (ROOT, *(DOCS / "examples").glob("*/"))]
        (folder / "pyrightconfig.json").write_text(json.dumps({"extraPaths": paths}))
        examples = [] if arguments else [str(DOCS / "examples")]
        pyright = ["pyright", "--pythonpath", sys.executable, "--project", temporary]
        codes = [
            subprocess.run([sys.executable, "-m", *command], cwd=ROOT, check=False).returncode
            for command in (["mypy", *packages], [*pyright, *packages, *examples])
        ]
    return max(codes)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
