"""Declares flowactor's bookkeeping tables as Django models. Times are seconds since 1970, so they
do not depend on ``USE_TZ``.

``Start`` and ``Message`` are the outbox. ``Journal`` keeps delivered rows, in case the cluster is
restored from an earlier backup. These models only declare the tables. The logic is independent of
Django, and is in the modules that each model names.
"""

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


class Message(models.Model):
    """A message that the relay has yet to deliver. See ``flowactor.ext.outbox.rows``."""

    number = models.BigAutoField(primary_key=True)
    key = models.CharField(max_length=32, unique=True)
    workflow_id = models.TextField()
    message = models.BinaryField()
    created = models.FloatField()
    attempted = models.FloatField(default=0)
    refused = models.FloatField(default=0)
    patience = models.FloatField(default=0)
    due = models.FloatField(default=0, db_index=True)
    error = models.TextField(default="")

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.workflow_id}: {self.error or 'waiting'}"


class Journal(models.Model):
    """A start or a message that has been delivered. See ``flowactor.ext.outbox.journal``.

    ``first`` and ``last`` are the values of a counter in the cluster before and after the delivery.
    They tell whether a backup includes it. Counters are comparable within one ``origin``, which is
    a cluster and all clusters that were restored from it.
    """

    key = models.CharField(max_length=32, primary_key=True)
    workflow_id = models.TextField()
    data = models.BinaryField()
    number = models.BigIntegerField()
    created = models.FloatField()
    not_before = models.FloatField()
    attempted = models.FloatField()
    origin = models.CharField(max_length=64)
    first = models.BigIntegerField()
    last = models.BigIntegerField()
    at = models.FloatField(db_index=True)

    class Meta:
        default_permissions = ()
        indexes = (models.Index(fields=["origin", "last"], name="flowactor_journal_last"),)

    def __str__(self) -> str:
        return self.workflow_id


class Lease(models.Model):
    """The cluster that relays this database's outbox. See ``flowactor.ext.outbox.lease``.

    Attributes:
        origin, cluster: identify the holder.
        renewed: when the holder last renewed the lease.
        usurped: the holder from which an unrelated cluster has taken it without being told to.
        pruned: the highest counter of this origin that has been deleted from the journal.
    """

    key = models.IntegerField(primary_key=True)
    origin = models.TextField()
    cluster = models.TextField()
    renewed = models.FloatField()
    usurped = models.TextField()
    pruned = models.BigIntegerField()

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.cluster
