"""Steps that run on a Dask cluster. Run these commands in this folder:

dask scheduler --host 127.0.0.1
PYTHONPATH=. dask worker 127.0.0.1:8786
python -c "import dask_step; dask_step.main()"

Dask's workers import the step by its name, so this file is imported rather than run as a script.
"""

import os
from concurrent.futures import Executor

from distributed import Client

import flowactor as fa


@fa.step(on="dask", start_to_close=3600)
def sum_of_squares(start: int, stop: int) -> int:  # runs on a Dask worker
    return sum(number * number for number in range(start, stop))


@fa.workflow
async def squares(parts: int) -> int:
    return sum(await fa.gather(*(sum_of_squares(n * 1000, (n + 1) * 1000) for n in range(parts))))


def connect_to_dask() -> Executor:
    executor: Executor = Client(os.environ.get("DASK", "127.0.0.1:8786")).get_executor(pure=False)
    return executor


app = fa.App([squares], executors={"dask": connect_to_dask})


def main() -> None:
    print(fa.run(squares, 4, app=app))
