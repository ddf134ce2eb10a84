"""A workflow that collects notes, and the message that sends it one."""

import flowactor as fa


@fa.workflow
class Order:
    def __init__(self):
        self.notes = []

    async def run(self) -> list[str]:
        await fa.wait_condition(lambda: "end" in self.notes)
        return self.notes

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)


def note(text, workflow_id="order"):
    return fa.Message.signal(workflow_id, Order.note, text)
