"""The admin pages, and one view."""

from uuid import UUID

from django.contrib import admin
from django.contrib.staticfiles.urls import staticfiles_urlpatterns
from django.http import HttpRequest, HttpResponse
from django.urls import path

from shop_site.models import Order


def place_order(_request: HttpRequest, key: UUID) -> HttpResponse:
    """Store an order, unless it exists."""
    order, _ = Order.objects.get_or_create(key=key)
    return HttpResponse(str(order.pk))


admin.site.register(Order, list_display=["id", "key", "placed"])
urlpatterns = [
    path("admin/", admin.site.urls),
    path("orders/<uuid:key>", place_order),
    *staticfiles_urlpatterns(),
]
