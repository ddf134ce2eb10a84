"""The errors that tell a user which extra to install."""

import re
from importlib import import_module
from importlib.util import find_spec


def require(extra: str, *packages: str) -> None:
    """Check that the libraries of an integration are installed, without importing them.

    Args:
        extra: the name of the extra, which is also the name of the integration's module.
        packages: the top-level packages that the integration imports.

    Raises:
        ModuleNotFoundError: a package is missing. The message says what to install.
    """
    for package in packages:
        if find_spec(package) is None:
            raise ModuleNotFoundError(
                f"flowactor.ext.{extra.replace('-', '_')} needs the package {package}:"
                f" pip install 'flowactor[{extra}]'",
                name=package,
            )


def require_version(extra: str, package: str, *, oldest: str) -> None:
    """Import a library, and check its version. Installers do that only for the extra itself.

    Raises:
        ImportError: it is older than ``oldest``. The message says what to install.
    """
    installed = import_module(package).__version__
    if _numbers(installed) < _numbers(oldest):
        raise ImportError(
            f"flowactor.ext.{extra.replace('-', '_')} needs {package} {oldest} or later, but"
            f" {installed} is installed: pip install --upgrade 'flowactor[{extra}]'",
            name=package,
        )


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]
