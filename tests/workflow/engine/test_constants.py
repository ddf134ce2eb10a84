"""Queries share the program's constants with the run, and still cannot change the run."""

import functools
from dataclasses import dataclass

import pytest

import flowactor as fa
from tests.workflow.driver import Driver


@dataclass(eq=False)
class Tier:
    name: str
    perks: list[str]


GOLD, BANNED = Tier("gold", ["lounge"]), Tier("banned", [])


@functools.cache
def tier_named(name):
    return Tier(name, [])


@dataclass
class Customer:
    def ban(self):
        self.tier = BANNED

    def is_banned(self):
        return self.tier is BANNED


@fa.workflow
class Account:
    async def run(self, customer):
        self.tier, self.customer = GOLD, customer
        customer.ban()
        await fa.sleep_forever()

    @fa.signal
    def move(self, name):
        self.tier = tier_named(name)

    @fa.query
    def has(self, name):
        return self.tier is tier_named(name), self.customer.is_banned()

    @fa.query
    def rename(self):
        self.tier.name = "lead"

    @fa.query
    def add_perk(self):
        self.tier.perks.append("tea")


def test_later_constants_and_those_of_values_are_recognized():
    """One is created after the first query, and only the class of an argument names the other."""
    driver = Driver(Account, Customer())
    for name in ("silver", "bronze"):
        driver.signal(Account.move, name)
        assert driver.query(Account.has, name) == (True, True)


@pytest.mark.parametrize("query", [Account.rename, Account.add_perk])
def test_a_change_of_a_constant_is_undone(query):
    """It is reported like any other change of an attribute."""
    with pytest.raises(fa.ReadOnlyViolation, match="changed 'tier'"):
        Driver(Account, Customer()).query(query)
    assert vars(GOLD) == {"name": "gold", "perks": ["lounge"]}
