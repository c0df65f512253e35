"""The site's only table."""

from django.db import models


class Order(models.Model):
    """An order. The customer chooses its key, so a request can safely be retried."""

    key = models.UUIDField(unique=True)
    note = models.TextField(blank=True)
    placed = models.DateTimeField(auto_now_add=True, db_index=True)

    def __str__(self) -> str:
        return str(self.key)
