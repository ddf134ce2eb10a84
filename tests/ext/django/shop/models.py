from django.db import models


class Entry(models.Model):  # noqa: DJ008
    case = models.CharField(max_length=80)
