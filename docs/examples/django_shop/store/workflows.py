"""An order waits for its approval, is paid, and gets a receipt. A report runs every night."""

from datetime import timedelta

from django.conf import settings
from django.core.mail import send_mail

import flowactor as fa
from flowactor.ext.django import make_app, once
from store.models import Order, Payment


@fa.step
@once  # a crash never books the payment twice
def pay(order_id: int) -> None:
    order = Order.objects.get(pk=order_id)
    Payment.objects.create(order=order, cents=order.cents)
    Order.objects.filter(pk=order_id).update(status="paid")


@fa.step
def send_receipt(order_id: int) -> None:
    order = Order.objects.get(pk=order_id)
    send_mail("Your receipt", f"We have received {order.cents} cents.", None, [order.email])


@fa.step
@once
def expire(order_id: int) -> bool:
    """Returns False if an approval has just been committed, and is on its way."""
    return Order.objects.filter(pk=order_id, status="placed").update(status="expired") > 0


@fa.workflow
class Checkout:
    def __init__(self) -> None:
        self.is_approved = False

    async def run(self, order_id: int) -> None:
        with fa.move_on_after(timedelta(days=3)):
            await fa.wait_condition(lambda: self.is_approved)
        if not self.is_approved and await expire(order_id):
            return
        await fa.wait_condition(lambda: self.is_approved)
        await pay(order_id)
        await send_receipt(order_id)

    @fa.signal
    def approve(self) -> None:
        self.is_approved = True


@fa.step
@once
def add_up_payments() -> int:
    new = list(Payment.objects.filter(is_reported=False))
    Payment.objects.filter(pk__in=[each.pk for each in new]).update(is_reported=True)
    return sum(each.cents for each in new)


@fa.step
def send_report(cents: int) -> None:
    send_mail("Sales", f"{cents} cents since the last report.", None, ["owner@example.com"])


@fa.workflow
async def report() -> None:
    await send_report(await add_up_payments())


nightly = fa.Schedule("nightly", fa.call(report), cron="0 3 * * *", timezone=settings.TIME_ZONE)
app = make_app([Checkout, report], schedules=[nightly])
