"""Run these with ``python manage.py test``, or with pytest-django."""

from django.contrib.auth.models import User
from django.core import mail
from django.test import TestCase

from flowactor.ext.django.testing import local_node
from store.models import Order, Payment


class CheckoutTest(TestCase):
    def setUp(self) -> None:
        self.node = self.enterContext(local_node())
        self.client.force_login(User.objects.create(username="staff", is_staff=True))
        self.client.post("/", {"email": "ann@example.com", "cents": 450})
        self.order = Order.objects.get()

    def test_an_approved_order_is_paid_and_reported(self) -> None:
        self.client.post(f"/orders/{self.order.pk}/approve")
        self.node.run(days=2)
        self.assertEqual(Payment.objects.get().cents, 450)
        self.assertContains(self.client.get("/"), "450 cents: paid")
        bodies = [each.body for each in mail.outbox]
        self.assertIn("We have received 450 cents.", bodies)
        self.assertIn("450 cents since the last report.", bodies)

    def test_an_order_expires_without_an_approval(self) -> None:
        self.node.run(days=4)
        self.assertEqual(Order.objects.get().status, "expired")
        self.assertFalse(Payment.objects.exists())
