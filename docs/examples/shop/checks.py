"""Resets and reads the shop's test database."""

import os
from typing import Any

from sqlalchemy import create_engine, text

os.environ["DATABASE_URL"] = "sqlite:///test.db"
engine = create_engine(os.environ["DATABASE_URL"])


def reset() -> None:
    with engine.begin() as db:
        db.execute(text("drop table if exists payments"))
        db.execute(text("drop table if exists emails"))
        db.execute(text("create table payments (key text unique, item text, cents int)"))
        db.execute(text("create table emails (key text unique, subject text)"))


def rows() -> dict[str, Any]:
    with engine.begin() as db:
        return {
            "payments": db.execute(text("select * from payments")).all(),
            "emails": db.execute(text("select * from emails")).all(),
        }
