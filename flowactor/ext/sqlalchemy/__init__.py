"""Steps and starts that commit together with the rows of your own database, through SQLAlchemy."""

from flowactor.ext.extras import require

require("sqlalchemy", "sqlalchemy")

from flowactor.ext.sqlalchemy.database import Database

__all__ = ["Database"]
