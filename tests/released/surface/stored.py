"""What lives outside a release: SQL tables, the messages of workers, and stored class names."""

import inspect
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any

from flowactor.codec.payloads.types import find_imported, type_name
from flowactor.codec.record_layouts import BY_CLASS, BY_TAG
from flowactor.protocol import workers
from flowactor.transport.hello import Hello
from tests.released.surface import describe

Document = dict[str, Any]

# -- tables ---------------------------------------------------------------------------------------


def sqlalchemy_tables() -> Document:
    """The type of each column, and whether it is nullable and a primary key."""
    import sqlalchemy

    from flowactor.ext.sqlalchemy import Database

    metadata = sqlalchemy.MetaData()
    Database(sqlalchemy.create_engine("sqlite://"), metadata)
    return {
        name: {x.name: [str(x.type), x.nullable, x.primary_key] for x in table.columns}
        for name, table in metadata.tables.items()
    }


def django_tables() -> Document:
    """The same for the Django models."""
    from django.apps import apps

    return {
        model._meta.db_table: {
            x.column: [f"{x.get_internal_type()}({x.max_length or ''})", x.null, x.primary_key]
            for x in model._meta.fields
        }
        for model in apps.get_app_config("flowactor").get_models()
    }


def table_breaks(old: Document, new: Document) -> Iterator[str]:
    """Users' databases have the released columns, so even a new column needs a migration."""
    for name, columns in old.items():
        if new.get(name) != columns:
            yield f"the table {name} had the columns {columns} and has {new.get(name)}"


# -- workers --------------------------------------------------------------------------------------


def worker_messages() -> Document:
    """The tag of each record of the protocol, with its fields and how many are required."""
    classes = (Hello, *filter(inspect.isclass, vars(workers).values()))
    layouts = sorted((BY_CLASS[cls] for cls in classes if cls in BY_CLASS), key=lambda x: x.tag)
    return {str(x.tag): {"fields": list(x.names), "required": x.required} for x in layouts}


def message_breaks(old: Document) -> Iterator[str]:
    """A message may gain fields only at its end, and only such as are not sent by default."""
    for tag, was in old.items():
        layout, count = BY_TAG.get(int(tag)), len(was["fields"])
        if layout is None:
            yield f"the message {tag} is gone"
        elif list(layout.names[:count]) != was["fields"] or layout.required > was["required"]:
            yield f"the message {tag} had the fields {was['fields']} and has {layout.names}"
        elif len(layout.names) - len(layout.added) > count:
            yield f"the message {tag} has new fields that are always sent: append them with since()"


# -- class names ----------------------------------------------------------------------------------


def class_names() -> list[str]:
    """The stored name of each class that users import, or are given by the API."""
    wanted = describe.wanted() | describe.wanted_of_integrations()
    names = map(type_name, describe.classes_met(wanted, (*describe.RESULTS, "flowactor.ext")))
    return sorted({name for name in names if name.startswith("flowactor.")})


def renamed(names: Iterable[str]) -> list[str]:
    """The names that are no longer found, or whose class is now stored under another name."""
    names = list(names)
    for name in names:
        with suppress(ModuleNotFoundError):  # the class may have moved
            import_module(name.rpartition(".")[0])
    return [name for name in names if not (cls := find_imported(name)) or type_name(cls) != name]


def django_settings() -> dict[str, str]:
    """The options of the setting ``FLOWACTOR``, with their types."""
    from flowactor.ext.django import conf

    return {name: str(kind) for name, (kind, _) in conf._KINDS.items()}
