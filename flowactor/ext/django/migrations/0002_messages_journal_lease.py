"""Adds the tables for messages, restores and the lease. The earlier tables do not change."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("flowactor", "0001_initial"),)

    operations = (
        migrations.CreateModel(
            name="Lease",
            fields=[
                ("key", models.IntegerField(primary_key=True, serialize=False)),
                ("origin", models.TextField()),
                ("cluster", models.TextField()),
                ("renewed", models.FloatField()),
                ("usurped", models.TextField()),
                ("pruned", models.BigIntegerField()),
            ],
            options={
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="Message",
            fields=[
                ("number", models.BigAutoField(primary_key=True, serialize=False)),
                ("key", models.CharField(max_length=32, unique=True)),
                ("workflow_id", models.TextField()),
                ("message", models.BinaryField()),
                ("created", models.FloatField()),
                ("attempted", models.FloatField(default=0)),
                ("refused", models.FloatField(default=0)),
                ("patience", models.FloatField(default=0)),
                ("due", models.FloatField(db_index=True, default=0)),
                ("error", models.TextField(default="")),
            ],
            options={
                "default_permissions": (),
            },
        ),
        migrations.CreateModel(
            name="Journal",
            fields=[
                ("key", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("workflow_id", models.TextField()),
                ("data", models.BinaryField()),
                ("number", models.BigIntegerField()),
                ("created", models.FloatField()),
                ("not_before", models.FloatField()),
                ("attempted", models.FloatField()),
                ("origin", models.CharField(max_length=64)),
                ("first", models.BigIntegerField()),
                ("last", models.BigIntegerField()),
                ("at", models.FloatField(db_index=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["origin", "last"], name="flowactor_journal_last")],
            },
        ),
    )
