"""The admin pages, and the views for orders."""

import json
import os
from uuid import UUID

from django.contrib import admin
from django.contrib.staticfiles.urls import staticfiles_urlpatterns
from django.db import OperationalError
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

from shop_site.models import Order


def place_order(_request: HttpRequest, key: UUID) -> HttpResponse:
    """Store an order, unless it exists."""
    order, _ = Order.objects.get_or_create(key=key)
    return HttpResponse(str(order.pk))


def place_orders(request: HttpRequest) -> HttpResponse:
    """Store a list of orders in one transaction."""
    orders = [Order(key=order["key"], note=order["note"]) for order in json.load(request)]
    try:
        Order.objects.bulk_create(orders)
    except OperationalError as error:
        return HttpResponse(str(error), status=503)
    return HttpResponse(status=201)


def show_summary(_request: HttpRequest) -> HttpResponse:
    """Return how many orders this worker sees."""
    return JsonResponse({"worker": os.getpid(), "orders": Order.objects.count()})


admin.site.register(Order, list_display=["id", "key", "placed"])
urlpatterns = [
    path("admin/", admin.site.urls),
    path("orders/<uuid:key>", place_order),
    path("orders", place_orders),
    path("summary", show_summary),
    *staticfiles_urlpatterns(),
]
