"""Stores the exit code of this process in a file, for the next execution of the script.

Python does not tell exit handlers the code, and wrapping ``sys.exit`` would miss both
``raise SystemExit(1)`` and ``sys.exit(main())``, which looks the function up before ``main`` runs.
The C library does know it: ``on_exit`` passes the code and a pointer to a function, and those are
the parameters of ``fputc``.
"""

import ctypes
import os
from contextlib import suppress
from pathlib import Path


def record_exit_code(path: Path) -> None:
    """Empty the file, and let it receive one byte when the process exits. It stays empty if the
    process is killed first, or if the C library has no ``on_exit``, as with musl.
    """
    library = ctypes.CDLL(None)
    library.fopen.restype = ctypes.c_void_p
    file = library.fopen(os.fsencode(path), b"we")
    if file and hasattr(library, "on_exit"):
        library.on_exit(library.fputc, ctypes.c_void_p(file))


def recorded_exit_code(path: Path) -> int | None:
    """The code that ``record_exit_code`` has stored, or None."""
    with suppress(FileNotFoundError, IndexError):
        return path.read_bytes()[0]
    return None
