"""An app whose tasks enqueue further tasks, for the tests of ``enqueue``."""

import flowactor as fa

app = fa.App()
DOUBLED: list[int] = []


@app.task
def double(number: int) -> int:
    DOUBLED.append(number)
    return 2 * number


@app.task
def forward(number: int) -> str:
    return double.enqueue(number).id


@app.task
async def forward_async(number: int) -> str:
    return (await double.aenqueue(number)).id


@app.task(process=True)
def forward_in_process(number: int) -> str:
    return double.enqueue(number).id


@app.task(on="remote", process=True)
def forward_on_worker(number: int) -> str:
    return double.enqueue(number).id
