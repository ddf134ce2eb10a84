"""One workflow in four releases: before a patch, with it, with its deprecation, and after it."""

import flowactor as fa


@fa.step
async def old_way() -> str:
    return "old"


@fa.step
async def new_way() -> str:
    return "new"


def release(number: int) -> fa.App:
    @fa.workflow(name="Order")
    class Order:
        def __init__(self) -> None:
            self.stage, self.way = 0, ""

        async def run(self) -> str:
            await fa.wait_condition(lambda: self.stage > 0)
            if number == 3:
                fa.deprecate_patch("way")
            is_new = fa.patched("way") if number == 2 else number > 2
            self.way = await (new_way() if is_new else old_way())
            await fa.wait_condition(lambda: self.stage > 1)
            return self.way

        @fa.update
        async def go_on(self) -> str:
            self.stage += 1
            await fa.wait_condition(lambda: bool(self.way))
            return self.way

    return fa.App([Order])


BEFORE, PATCHED, DEPRECATED, AFTER = map(release, (1, 2, 3, 4))
