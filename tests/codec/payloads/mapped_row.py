"""A dataclass that SQLAlchemy maps. It has its own module because SQLAlchemy is slow to import."""

from decimal import Decimal

from sqlalchemy import orm


class Table(orm.MappedAsDataclass, orm.DeclarativeBase):
    pass


class Row(Table):
    __tablename__ = "rows"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    price: orm.Mapped[Decimal]
