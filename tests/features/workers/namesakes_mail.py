"""Functions whose names another module uses too."""

import flowactor as fa


@fa.step(on="post")
async def deliver() -> str:
    return "mail"


@fa.step
async def send() -> str:
    return "mail"


@fa.workflow
async def notify() -> str:
    return "mail"
