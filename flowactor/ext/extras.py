"""The error that tells a user which extra to install."""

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
