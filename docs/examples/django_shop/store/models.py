"""Orders, and the payments that have been booked for them."""

from django.db import models


class Order(models.Model):
    email = models.EmailField()
    cents = models.PositiveIntegerField()
    status = models.CharField(max_length=10, default="placed")


class Payment(models.Model):
    order = models.ForeignKey(Order, on_delete=models.PROTECT)
    cents = models.PositiveIntegerField()
    is_reported = models.BooleanField(default=False)
