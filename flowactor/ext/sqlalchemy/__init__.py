"""Steps and starts that commit together with the rows of your own database, through SQLAlchemy."""

from flowactor.ext.extras import require, require_version

require("sqlalchemy", "sqlalchemy")
require_version("sqlalchemy", "sqlalchemy", oldest="2.0.43")

from flowactor.ext.sqlalchemy.database import Database

__all__ = ["Database"]
