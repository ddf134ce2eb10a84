"""Observes libraries that fake a service in the test's process.

These are moto and botocore's ``Stubber`` for AWS, and mongomock for MongoDB. Their calls never
reach the network, so the crash test would otherwise not see them as side effects.
"""

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, Final

from flowactor.testing.crashes import mock_effects
from flowactor.testing.crashes.answers import answered_by
from flowactor.testing.crashes.effects import Effect, Store
from flowactor.testing.crashes.patching import cover, observe, replace

COLLECTION: Final = "the collection "
_MONGO_WRITES: Final = (
    *("insert_one", "insert_many", "update_one", "update_many", "replace_one", "bulk_write"),
    *("delete_one", "delete_many", "drop"),
    *("find_one_and_update", "find_one_and_replace", "find_one_and_delete"),
)


def _calling_aws(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap botocore's API call, so that it is observed like a call of a mock.

    If the request reaches a real server, the request is the effect, and this call is not counted.
    """

    def called(client: Any, operation: str, parameters: dict[str, Any]) -> Any:
        method = import_module("botocore").xform_name(operation)
        name = f"{client.meta.service_model.service_name}.{method}"
        begun = mock_effects.begin(name, partial(mock_effects.plain, parameters), is_fixed=False)
        if begun is None:
            return original(client, operation, parameters)
        call, around = begun
        call.source = "service"
        call.is_atomic = False  # also observe what it calls
        return call.make(around, partial(original, client, operation, parameters))

    return called


def answering(target: str, is_fixed: Callable[..., bool]) -> None:
    """Declare a function through which a library answers a request in place of a server.

    ``is_fixed`` gets its positional arguments, and returns True if the test has prepared the
    answer, or False if a fake computes it.
    """

    def wrap(original: Callable[..., Any]) -> Callable[..., Any]:
        def answer(*args: Any, **kwargs: Any) -> Any:
            answered_by(is_fixed=is_fixed(*args))
            return original(*args, **kwargs)

        return answer

    replace(target, wrap, is_optional=True)


def _writing_to_mongo(collection: Any, *_: Any, **__: Any) -> Effect:
    """Describe a write, with a function that reads all collections so that they can be compared."""
    database = collection.database

    def read() -> dict[str, Any]:
        names = database.list_collection_names()
        return {COLLECTION + name: list(database[name].find()) for name in names}

    identity = id(database._store)  # noqa: SLF001  # clients of one server share it
    return Effect(
        f"the write to {collection.name}",
        store=Store(identity, read),
        tables=(COLLECTION + collection.name,),
    )


def install() -> None:
    """Register the patches."""
    replace("botocore.client:BaseClient._make_api_call", _calling_aws)
    answering("botocore.stub:Stubber._get_response_handler", lambda *_: True)
    answering("moto.core.responses:BaseResponse.setup_class", lambda *_: False)
    cover("moto.core.botocore_stubber:BotocoreStubber.__call__")
    for name in _MONGO_WRITES:
        observe(f"mongomock.collection:Collection.{name}", _writing_to_mongo)
