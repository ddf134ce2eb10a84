"""A workflow that passes flowactor's own classes around without type hints.

``data/moved_classes.jsonl`` is the exported history of one run of it, written by 0.2.0.
"""

from typing import Any

import flowactor as fa


@fa.step
def echo(value: Any) -> Any:
    return value


@fa.workflow
class Passing:
    def __init__(self) -> None:
        self.is_done = False

    async def run(self, versioned: Any) -> list[Any]:
        values = [fa.workflow_info(), fa.Retention(completed=60), versioned]
        echoed = [await echo(value) for value in values]
        await fa.wait_condition(lambda: self.is_done)
        return [echoed == values, await echo(echoed[1])]

    @fa.signal
    def finish(self) -> None:
        self.is_done = True


app = fa.App([Passing])
