"""Chooses a rounding, but only the modules of two tasks import it."""

import decimal

decimal.getcontext().rounding = decimal.ROUND_UP


def third():
    return str((decimal.Decimal(1) / 3).quantize(decimal.Decimal("0.01")))
