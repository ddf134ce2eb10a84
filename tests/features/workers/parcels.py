"""A sample value to send to workers."""

from datetime import date

from tests.features.workers.remote import Parcel

PARCEL = Parcel(1.5, date(2030, 1, 2))
