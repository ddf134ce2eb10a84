"""Imports the file or module given to ``flowactor dev``, and finds or builds its ``App``."""

import importlib.util
import os
import sys
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType
from typing import Self

from attrs import frozen

from flowactor.errors import ConfigurationError
from flowactor.extending import DEV_SETUP
from flowactor.script import RunCalled, stopping_at_run
from flowactor.workflow import App
from flowactor.workflow.discovery import collect_app


@frozen
class Target:
    """The file or module to run.

    Attributes:
        module: the dotted name of the module.
        folder: the entry of ``sys.path`` in which it is found.
        file: its source file, if the user named a file.
        attribute: the name of its ``App``; empty to find or build one.
    """

    module: str
    folder: Path
    file: Path | None = None
    attribute: str = ""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse ``FILE.py[:NAME]`` or ``MODULE[:NAME]``.

        A file inside a package gets its full dotted name, so that relative imports work.

        Raises:
            ConfigurationError: the string names neither a Python file nor a module.
        """
        name, _, attribute = text.partition(":")
        if not name.endswith(".py"):
            if not all(part.isidentifier() for part in name.split(".")):
                raise ConfigurationError(f"{name!r} is not a Python file or the name of a module")
            return cls(name, Path.cwd(), None, attribute)
        file = Path(name).resolve()
        folder = file.parent
        parts = [] if file.stem == "__init__" else [file.stem]
        while (folder / "__init__.py").is_file() and folder.name.isidentifier():
            folder, parts = folder.parent, [folder.name, *parts]
        if "." in file.stem or not parts:
            raise ConfigurationError(f"Python cannot import {file.name}: rename the file")
        return cls(".".join(parts), folder, file, attribute)


@frozen
class Loaded:
    """An app. ``stopped_at`` is the line of a top-level ``fa.run`` that ended the import, or 0."""

    app: App
    stopped_at: int = 0


def load(target: Target) -> Loaded:
    """Import the module and return its app.

    A script that calls ``fa.run`` at top level is executed up to that call. Making the call would
    repeat the workflow's side effects at every reload, and the rest of the script needs its result.

    Raises:
        ConfigurationError: the module has no workflows, or it is unclear which ``App`` to use.
        BaseException: whatever the module raises.
    """
    for folder in (Path.cwd(), target.folder):
        sys.path.insert(0, str(folder))
    if setup := os.environ.get(DEV_SETUP):
        resolve_name(setup)()
    sys.argv[:] = [str(target.file or target.module)]
    module, call = import_until_run(target)
    app = _declared_app(module, target.attribute, call.app if call else None)
    if app is None:
        app = collect_app(module, *([call.workflow] if call else []))
    if not app.registered:
        raise ConfigurationError(
            f"{target.module} has no workflows: decorate an async function with @fa.workflow"
        )
    # The only frame is the target's. An unknown line becomes 1, because 0 means "not stopped".
    return Loaded(app, (call.module_frames[0].lineno or 1) if call else 0)


def import_until_run(target: Target) -> tuple[ModuleType, RunCalled | None]:
    """Import the module. If it calls ``fa.run``, keep what it has defined up to that call."""
    try:
        with stopping_at_run():
            return _import(target), None
    except RunCalled as call:
        # Only the target may stop halfway. Python discards any other module whose import raises.
        # ``module_frames`` has a frame for each module whose import was in progress.
        if len(call.module_frames) > 1 or target.module not in sys.modules:
            raise ConfigurationError(call.advice()) from None
        return sys.modules[target.module], call


def _import(target: Target) -> ModuleType:
    """Unlike ``import``, this leaves the module in ``sys.modules`` if its code raises."""
    spec = importlib.util.find_spec(target.module)
    if spec is None or spec.loader is None:
        raise ConfigurationError(f"no module {target.module!r} in {target.folder}")
    if target.file and Path(spec.origin or "").resolve() != target.file:
        raise ConfigurationError(
            f"{target.file.name} does not exist"
            if not target.file.exists()
            else f"{target.file.name} has the same name as another module: rename the file"
        )
    if target.module in sys.modules:  # its package has imported it
        return sys.modules[target.module]
    module = sys.modules[target.module] = importlib.util.module_from_spec(spec)
    package, _, name = target.module.rpartition(".")
    if package:
        vars(sys.modules[package]).setdefault(name, module)
    spec.loader.exec_module(module)
    return module


def _declared_app(module: ModuleType, attribute: str, passed: App | None) -> App | None:
    """The app that the user named, passed to ``fa.run`` or defined in the module, in this order."""
    # ``isinstance`` would evaluate lazy objects, such as Django's settings.
    apps = {name: value for name, value in vars(module).items() if issubclass(type(value), App)}
    if attribute and attribute not in apps:
        known = f"; it has {', '.join(apps)}" if apps else ""
        raise ConfigurationError(f"{module.__name__} has no fa.App named {attribute!r}{known}")
    if attribute:
        found: App = apps[attribute]
        return found
    if passed is None and len(set(apps.values())) > 1:
        raise ConfigurationError(
            f"{module.__name__} has several apps ({', '.join(apps)}): choose one by adding its name"
            f" to the argument, as in FILE.py:{next(iter(apps))}"
        )
    return passed or next(iter(apps.values()), None)
