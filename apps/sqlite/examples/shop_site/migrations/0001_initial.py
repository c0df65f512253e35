"""Creates the table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The first release."""

    operations = (
        migrations.CreateModel(
            "Order",
            [
                ("id", models.BigAutoField(primary_key=True, auto_created=True, verbose_name="ID")),
                ("key", models.UUIDField(unique=True)),
                ("note", models.TextField(blank=True)),
                ("placed", models.DateTimeField(auto_now_add=True)),
            ],
        ),
    )
