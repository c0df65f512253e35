"""The site's only table."""

from django.db import models


class Order(models.Model):
    """Its customer chooses the key, and can therefore repeat a request safely."""

    key = models.UUIDField(unique=True)
    note = models.TextField(blank=True)
    placed = models.DateTimeField(auto_now_add=True, db_index=True)

    def __str__(self) -> str:
        return str(self.key)
