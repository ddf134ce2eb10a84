"""Functions whose names another module uses too."""

import flowactor as fa


@fa.step(on="post")
async def deliver() -> str:
    return "sms"


@fa.step
async def send() -> str:
    return "sms"


@fa.workflow
async def notify() -> str:
    return "sms"
