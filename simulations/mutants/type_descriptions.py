"""Mutants of the descriptions of values."""

from flowactor.codec.payloads import decoder
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import scripted
from simulations.scenarios import dicts_in_any_order


@mutant(
    decoder.takes_any_order,
    rule="dict_fits_in_any_order",
    workload=scripted(dicts_in_any_order.STORY),
)
def only_sorted_dicts_fit(_original: Original) -> bool:
    """A dict for a class is dropped unless its keys are sorted."""
    return False
