"""An app whose tasks enqueue further tasks, for the tests of ``enqueue``."""

import flowactor as fa

app = fa.App()


@app.task
def double(number: int) -> int:
    return 2 * number


@app.task
def forward(number: int) -> int:
    return double.enqueue(number).result(30)


@app.task
async def forward_async(number: int) -> int:
    return await (await double.aenqueue(number)).result(30)


@app.task(process=True)
def forward_in_process(number: int) -> int:
    return double.enqueue(number).result(30)


@app.task(on="remote", process=True)
def forward_on_worker(number: int) -> int:
    return double.enqueue(number).result(30)
