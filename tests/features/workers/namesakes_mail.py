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


def resizer(width):
    @fa.step(on="post")
    async def resize() -> int:
        return width

    return resize


thumbnail, poster = resizer(100), resizer(4000)


def reminder(days):
    @fa.workflow
    async def remind() -> int:
        return days

    return remind


daily, weekly = reminder(1), reminder(7)
