"""What the command line does before its other imports."""

import subprocess
import sys

import pytest

from flowactor._support.startup import check_python, check_system


def test_windows_is_refused_by_name():
    """Otherwise the first missing module would be the only hint."""
    check_system("posix")
    with pytest.raises(ImportError, match="needs Linux"):
        check_system("nt")


@pytest.mark.long
def test_the_library_leaves_signals_alone():
    """Only the command line may handle them at an import."""
    program = (
        "import os, signal; os.getpid = lambda: 1; import flowactor;"
        "print(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)"
    )
    printed = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert printed.stdout == "True\n"


@pytest.mark.parametrize("module", ["_ctypes", "_ssl", "zlib", "_zstd"])
def test_a_python_without_an_optional_module(monkeypatch, module):
    """The error names the module, and the package that the build lacked."""
    monkeypatch.setattr(sys, "version_info", (3, 14))
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(ImportError, match=f"flowactor needs the standard module {module},.*-dev"):
        check_python()
