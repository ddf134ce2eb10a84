"""A pipeline whose steps fail for some tenants, until a test fixes them."""

import flowactor as fa
from tests.features.sealing.vaults import SECRET

BROKEN: set[str] = set()
ALERTS: list[fa.FailedRun] = []
FILES = fa.Queue("files", per_key=2)
CALLS = fa.Queue("calls", per_key=1)
FOREVER = fa.RetryPolicy(initial_interval=20, maximum_interval=20)


@fa.step(retry=FOREVER)
async def store(tenant: str) -> None:
    for row in range(30):
        fa.logger.info("storing row %d of %s: %s", row, tenant, SECRET)
    if tenant in BROKEN:
        raise ConnectionError("the database refuses connections")


@fa.step(retry=FOREVER)
async def announce(tenant: str) -> None:
    raise TimeoutError(tenant)


@fa.step(retry=FOREVER)
def release(_result: None) -> None:
    fa.logger.warning("ü" * 5000)
    raise PermissionError("no refunds")


@fa.step(retry=fa.FAIL_ON_ERROR)
async def clean(name: str) -> None:
    fa.logger.info("cleaning %s", name)
    if name in BROKEN:
        raise KeyError("amount")


@fa.workflow
async def ingest(tenant: str) -> None:
    await store(tenant)


@fa.workflow
async def publish() -> None:
    await fa.gather(*(announce.options(queue=CALLS, key=name)(name) for name in "ab"))


@fa.workflow
async def book() -> None:
    async with fa.Saga() as saga:
        saga.on_failure(release, None)
        raise ValueError("sold out")


@fa.workflow
async def prepare(name: str) -> None:
    await clean(name)


@fa.workflow
async def nightly(files: int, catches: bool = True) -> None:
    for number in range(files):
        try:
            await fa.execute_child(prepare, f"file-{number}", id=f"file-{number}")
        except fa.WorkflowFailed:
            if not catches:
                raise
    await fa.sleep(3600)


@fa.step
async def page_on_call(run: fa.FailedRun) -> None:
    ALERTS.append(run)


app = fa.App(
    [ingest, publish, book, prepare, nightly],
    queues=[FILES, CALLS],
    on_failure=page_on_call,
    alert_after=30,
    searchable=["tenant"],
)
