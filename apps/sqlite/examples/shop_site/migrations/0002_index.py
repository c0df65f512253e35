"""Adds an index. On SQLite, Django rebuilds the whole table for that."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The second release."""

    dependencies = (("shop_site", "0001_initial"),)
    operations = (
        migrations.AlterField(
            "order", "placed", models.DateTimeField(auto_now_add=True, db_index=True)
        ),
    )
