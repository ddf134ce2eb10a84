"""A shop that charges a card, and asks for a review two weeks later."""

from datetime import timedelta
from typing import Any

import flowactor as fa

gateway: Any = None  # the client of your payment provider


@fa.step
def charge(cents: int) -> str:
    payment = gateway.charge(cents)
    return str(payment.id)


@fa.step
def ask_for_review(item: str) -> None:
    print(f"How is your {item}?")


@fa.workflow
async def order(item: str, cents: int) -> str:
    payment = await charge(cents)
    await fa.sleep(timedelta(days=14))
    await ask_for_review(item)
    return payment
