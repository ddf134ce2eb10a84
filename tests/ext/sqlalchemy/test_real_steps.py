"""``@db.once`` in simulations with real steps."""

import pytest
import sqlalchemy as sql

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from flowactor.testing import check_every_crash


@pytest.mark.long
def test_the_setup_function_need_not_reset_the_stored_results(tmp_path):
    """Run ids repeat with the seed, but a step must not find the result of another simulation."""
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sql.NullPool)
    payments = sql.Table("payments", metadata := sql.MetaData(), sql.Column("cents", sql.Integer))
    db = Database(engine, metadata)
    metadata.create_all(engine)

    @fa.step
    @db.once
    def pay(session) -> None:
        session.execute(payments.insert().values(cents=450))

    def reset():
        with engine.begin() as connection:
            connection.execute(payments.delete())

    def paid_once(_world):
        with engine.begin() as connection:
            assert connection.execute(payments.select()).all() == [(450,)]

    options = {"real_steps": True, "setup": reset, "invariants": [paid_once]}
    assert check_every_crash(fa.App([pay]), pay.run, **options) > 1
