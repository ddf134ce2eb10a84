"""A shop whose runs look like real ones, for the picture of the dashboard."""

import trio
from attrs import frozen

import flowactor as fa

QUICK = fa.RetryPolicy(initial_interval=0.4, maximum_attempts=8)
PATIENT = fa.RetryPolicy(initial_interval=600)


@frozen
class Order:
    number: str
    customer: str
    items: dict[str, int]
    cents: int
    note: str = ""


class CardDeclined(fa.NonRetryableError):
    """The bank says no, and will say so again."""


@fa.step(retry=QUICK)
async def reserve_stock(order: Order) -> str:
    await trio.sleep(0.15)
    return f"shelf {len(order.items)}"


@fa.step(retry=QUICK)
async def charge_card(order: Order) -> str:
    await trio.sleep(0.3)
    fa.logger.info("charging %.2f EUR", order.cents / 100)
    if fa.step_info().attempt < order.cents % 4:
        fa.logger.warning("the payment provider is overloaded")
        raise ConnectionError("payments.example: 503 Service Unavailable")
    if not order.cents:
        raise CardDeclined(f"the card of {order.customer} has expired")
    return f"pay_{order.number[-4:]}_{order.cents}"


@fa.step(retry=QUICK)
async def pick_items(order: Order, shelf: str) -> str:
    await trio.sleep(0.5)
    return f"{len(order.items)} items from {shelf}"


@fa.step(retry=QUICK)
async def print_label(order: Order) -> str:
    await trio.sleep(0.25)
    return f"1Z999AA1{order.number[-4:]}"


@fa.step(retry=PATIENT)
async def book_carrier(label: str) -> str:
    await trio.sleep(0.2)
    if label.endswith("13"):
        raise TimeoutError("no answer from carrier.example within 10 s")
    return f"{label} is picked up at 17:30"


@fa.step(retry=QUICK)
async def send_invoice(order: Order, payment: str) -> str:
    await trio.sleep(0.35)
    return f"invoice for {order.customer}, {payment}"


@fa.workflow(version=3)
class ProcessOrder:
    def __init__(self) -> None:
        self.approved_by = ""

    async def run(self, order: Order) -> str:
        stage = await fa.variable("stage", "reserving")
        shelf = await reserve_stock(order)
        if order.cents > 50_000:
            await stage.set("waiting for approval")
            await fa.wait_condition(lambda: self.approved_by, timeout=3 * 86_400)
        await stage.set("charging")
        payment = await charge_card(order)
        await stage.set("packing")
        async with fa.open_nursery() as nursery:
            nursery.start_soon(send_invoice, order, payment)
            nursery.start_soon(pick_items, order, shelf)
            label = await print_label(order)
        await stage.set("shipping")
        return await book_carrier(label)

    @fa.signal
    def approve(self, by: str) -> None:
        self.approved_by = by


@fa.step
async def find_photos(product: str) -> list[str]:
    await trio.sleep(0.2)
    return [f"{product}-{side}.jpg" for side in ("front", "back", "top")]


@fa.step
async def resize(photo: str) -> str:
    await trio.sleep(0.3)
    return photo.replace(".jpg", ".webp")


@fa.step
async def write_text(product: str) -> str:
    await trio.sleep(0.4)
    return f"The new {product}."


@fa.step
async def check_text(text: str) -> bool:
    await trio.sleep(0.2)
    return "new" in text


@fa.step
async def publish(photos: list[str], text: str, good: bool) -> str:
    await trio.sleep(30)
    return f"{len(photos)} photos, {text if good else 'no text'}"


graph = fa.Graph("PublishProduct", str)
_photos = graph.step(find_photos, graph.input)
_small = graph.map(resize, _photos)
_text = graph.step(write_text, graph.input)
PublishProduct = graph.returns(graph.step(publish, _small, _text, graph.step(check_text, _text)))

app = fa.App([ProcessOrder, PublishProduct])
