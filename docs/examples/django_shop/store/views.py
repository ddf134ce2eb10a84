"""Each view changes a row and tells the workflow in one transaction."""

from django.contrib.admin.views.decorators import staff_member_required
from django.db import transaction
from django.forms import modelform_factory
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_POST

import flowactor as fa
from flowactor.ext.django import send, start
from store.models import Order
from store.workflows import Checkout

OrderForm = modelform_factory(Order, fields=["email", "cents"])


def orders(request: HttpRequest) -> HttpResponse:
    form = OrderForm(request.POST or None)
    if not form.is_valid():
        return render(request, "orders.html", {"form": form, "orders": Order.objects.all()})
    with transaction.atomic():
        order = form.save()
        start(fa.call(Checkout.run, order.pk), id=f"order-{order.pk}")
    return redirect("/")


@staff_member_required
@require_POST
@transaction.atomic
def approve(request: HttpRequest, order_id: int) -> HttpResponse:
    if Order.objects.filter(pk=order_id, status="placed").update(status="approved"):
        send(fa.Message.signal(f"order-{order_id}", Checkout.approve))
    return redirect("/")
