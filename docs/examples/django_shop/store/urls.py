"""The admin site provides the login for the staff."""

from django.contrib import admin
from django.urls import path

from store import views

urlpatterns = [
    path("", views.orders),
    path("orders/<int:order_id>/approve", views.approve),
    path("admin/", admin.site.urls),
]
