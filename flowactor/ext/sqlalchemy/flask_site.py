"""Finds the Flask application of a Flask-SQLAlchemy object, and gives each step an app context.

With an application factory, the object has no engine until ``init_app`` is called. A web server or
a test has done that by the time the engine is needed. The process of a node has not, so the factory
is called there. It is never called if an application exists, which may have a test's settings.

Flask is optional, so it is imported only where it is needed.
"""

import pkgutil
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from threading import RLock
from types import FrameType
from typing import Any, Final, cast
from weakref import WeakValueDictionary

import sqlalchemy as sql

import flowactor as fa

_SITES: Final[WeakValueDictionary[str, "FlaskSite"]] = WeakValueDictionary()
"""By the name of their ``Database``, for the hooks that a child process has unpickled."""


def is_flask_sqlalchemy(given: object) -> bool:
    """True for an instance of ``flask_sqlalchemy.SQLAlchemy``."""
    module = sys.modules.get("flask_sqlalchemy")
    return module is not None and isinstance(given, module.SQLAlchemy)


def calling_module(frame: FrameType | None) -> str:
    """The module whose top level has made the call in ``frame``, if another process can import it.
    Otherwise an empty string.
    """
    caller = frame.f_back if frame else None
    if caller is None or caller.f_code.co_name != "<module>":
        return ""
    name: str = caller.f_globals.get("__name__", "")
    return name if name in sys.modules and name != "__main__" else ""


class FlaskSite:
    """The application of a Flask-SQLAlchemy object. It is also a hook for ``App(around=)``.

    Args:
        name: the name of the ``Database``.
        orm: the object of Flask-SQLAlchemy.
        flask_app: as for ``Database``.
        module: the module whose import creates the ``Database``, if that is known.
    """

    __flowactor_declares__: Final = True  # a factory often imports the modules of the tasks
    __flowactor_steps_only__: Final = True

    def __init__(self, name: str, orm: Any, flask_app: object, module: str) -> None:
        if not hasattr(orm, "_app_engines"):
            raise fa.ConfigurationError(
                "Database does not support this version of Flask-SQLAlchemy: install version 3"
            )
        if not (flask_app is None or isinstance(flask_app, str) or callable(flask_app)):
            raise fa.ConfigurationError(
                f"flask_app is {flask_app!r:.80}: pass the application factory, or its import path,"
                ' such as "shop:create_app"'
            )
        self._name: Final = name
        self._module: Final = module
        # The engines of each application. Flask-SQLAlchemy has no public list of its applications.
        self._engines: Final = orm._app_engines  # noqa: SLF001
        self._given: Final[Any] = flask_app
        self._created: Any = None  # Flask-SQLAlchemy has only a weak reference
        self._creating: Final = RLock()
        self._is_in_factory = False
        _SITES[name] = self

    def engine(self) -> sql.Engine:
        """The default engine of the application."""
        engine: sql.Engine = self._engines[self._application()].get(None)
        return engine

    def __call__(self, call: fa.Invocation) -> AbstractContextManager[object]:
        """Each step gets a new context, and with it a session of its own."""
        if call.kind != "step":
            return nullcontext()
        context: AbstractContextManager[object] = self._application().app_context()
        return context

    def __flowactor_load__(self, _task: str) -> None:
        """Call the factory when a node or a worker starts, so that its errors show at once."""
        if self._given is not None:
            self._application()

    def __reduce__(self) -> tuple[type["_InChildProcess"], tuple[str, str]]:
        return _InChildProcess, (self._name, self._module)

    def _application(self) -> Any:
        """The application of the present context, or else the newest one.

        Raises:
            ConfigurationError: there is none, and ``flask_app`` does not lead to one.
        """
        import flask

        if flask.has_app_context():
            current = cast("Any", flask.current_app)._get_current_object()  # noqa: SLF001  # documented
            if current in self._engines:
                return current
        if isinstance(self._given, flask.Flask) and self._given in self._engines:
            return self._given
        with self._creating:
            if not self._engines:
                self._create()
            return list(self._engines)[-1]

    def _create(self) -> None:
        import flask

        if self._given is None:
            raise fa.ConfigurationError(
                "this process has not created the Flask application, so the Database has no engine."
                ' Name your application factory, as in Database(orm, flask_app="shop:create_app")'
            )
        found: Any = self._given
        if isinstance(found, str):
            try:
                found = pkgutil.resolve_name(found)
            except (ImportError, AttributeError, ValueError) as error:
                raise fa.ConfigurationError(
                    f"flask_app is {self._given!r}, which cannot be imported: {error}. If a node"
                    " is started during that import, create the Flask application before the node"
                ) from error
        # The import may have created the application.
        if not self._engines and callable(found) and not isinstance(found, flask.Flask):
            self._created = self._call_factory(found)
        if not self._engines:
            raise fa.ConfigurationError(
                f"flask_app is {self._given!r:.80}, but that has not called init_app of the"
                " Flask-SQLAlchemy object which was passed to Database"
            )

    def _call_factory(self, factory: Callable[[], object]) -> object:
        if self._is_in_factory:
            raise fa.ConfigurationError(
                "the Flask application factory has started a node or used the Database before it"
                " has called init_app of the Flask-SQLAlchemy object: call init_app first"
            )
        self._is_in_factory = True
        try:
            return factory()
        finally:
            self._is_in_factory = False


class _InChildProcess:
    """The hook in a process for steps. It is unpickled before the step's module is imported."""

    def __init__(self, name: str, module: str) -> None:
        self._name: Final = name
        self._module: Final = module

    def __flowactor_load__(self, task: str) -> None:
        """Create the application as a node does: before the task's module is imported, and before
        its time limit starts. The module of a step need not import the ``Database`` at all.
        """
        if self._module:
            import_module(self._module)
        if site := _SITES.get(self._name):
            site.__flowactor_load__(task)

    def __call__(self, call: fa.Invocation) -> AbstractContextManager[object]:
        site = _SITES.get(self._name)
        return nullcontext() if site is None else site(call)
