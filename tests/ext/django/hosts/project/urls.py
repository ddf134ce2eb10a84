"""Only a web server and Django's checks import this."""

from django.http import HttpResponse
from django.urls import path
from notes import audit_groups

audit_groups("urls")
urlpatterns = [path("cart/", lambda _: HttpResponse(), name="cart")]
