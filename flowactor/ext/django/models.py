"""The bookkeeping tables. Times are seconds since 1970, so they do not depend on ``USE_TZ``."""

from django.db import models


class Step(models.Model):
    """A transaction that ``once`` has committed. See ``flowactor.ext.once``."""

    key = models.CharField(max_length=64, primary_key=True)
    workflow_id = models.TextField()
    run_id = models.TextField()
    step = models.TextField()
    result = models.BinaryField(null=True)
    at = models.FloatField(db_index=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.step} of {self.workflow_id}"


class Start(models.Model):
    """A run that the relay has yet to start. See ``flowactor.ext.outbox``."""

    key = models.CharField(max_length=32, primary_key=True)
    workflow_id = models.TextField()
    call = models.BinaryField()
    created = models.FloatField()
    not_before = models.FloatField(default=0)
    attempted = models.FloatField(default=0)
    due = models.FloatField(default=0)
    error = models.TextField(default="")

    class Meta:
        default_permissions = ()
        indexes = (models.Index(fields=["due", "created"], name="flowactor_start_due"),)

    def __str__(self) -> str:
        return f"{self.workflow_id}: {self.error or 'waiting'}"
