"""Creates the bookkeeping tables."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.CreateModel(
            name="Step",
            fields=[
                ("key", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("workflow_id", models.TextField()),
                ("run_id", models.TextField()),
                ("step", models.TextField()),
                ("result", models.BinaryField(null=True)),
                ("at", models.FloatField(db_index=True)),
            ],
            options={"default_permissions": ()},
        ),
        migrations.CreateModel(
            name="Start",
            fields=[
                ("key", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("workflow_id", models.TextField()),
                ("call", models.BinaryField()),
                ("created", models.FloatField()),
                ("not_before", models.FloatField(default=0)),
                ("attempted", models.FloatField(default=0)),
                ("due", models.FloatField(default=0)),
                ("error", models.TextField(default="")),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["due", "created"], name="flowactor_start_due")],
            },
        ),
    )
