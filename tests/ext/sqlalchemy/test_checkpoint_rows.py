"""Rows as arguments of ``fa.compute``."""

import sqlalchemy as sql
from sqlalchemy import orm

from flowactor.workflow.steps.call_data import data_digest


class Base(orm.DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


def test_a_row_counts_by_its_primary_key():
    """That holds in every session, and also after a commit has expired its attributes."""
    engine = sql.create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add_all(users := [User(), User()])
        session.commit()
        first, second = (data_digest(print, (session, user)) for user in users)
    with orm.Session(engine) as session:
        assert data_digest(print, (session, session.get(User, 1))) == first != second
    engine.dispose()
