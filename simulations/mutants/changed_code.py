"""Bugs in the recovery of parked runs, and in moving a run to a newer version."""

from random import Random
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.runs.fields_elsewhere import FieldsElsewhere
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.run_actors import RunActors
from flowactor.cluster.user_code import untyped_calls
from flowactor.codec.changes.descriptions import _Describer
from flowactor.codec.changes.kept_fields import KeptFields
from flowactor.machine.execution import continuation
from flowactor.machine.owners import new_fields
from flowactor.machine.owners.ownership import Ownership
from flowactor.simulation.scenario import Scenario
from flowactor.workflow.keyed import key_types
from simulations import swarm
from simulations.continue_as_new import check_continue_as_new, draw_continue_as_new
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.workflows import app

_MOVES: Final = "run_moves_to_new_version"
_RECOVERS: Final = "matching_code_recovers"
_TESTS: Final = "tests/cluster/runs/test_recovery.py"


def _only_tallies(scenario: Scenario) -> Scenario:
    acts = tuple(draw_continue_as_new(Random(f"only tallies {scenario.seed}"), scenario.seconds))
    return evolve(scenario, app=app, acts=acts, old=(), invariants=(check_continue_as_new,))


CONTINUE_AS_NEW: Final = Workload(lambda seed: _only_tallies(swarm.draw(seed)))


@mutant(continuation.continue_run, rule=_MOVES, workload=CONTINUE_AS_NEW)
def run_keeps_its_version(original: Original, live: Any, run: Any, command: Any) -> None:
    """The new history gets the arguments for the new version, but the run stays in the old one."""
    original(live, run, evolve(command, version=0))


@mutant(RunActors._replace_actor, rule=_MOVES, workload=CONTINUE_AS_NEW)
def actor_keeps_the_old_code(original: Original, actors: Any, run_id: Any) -> None:
    """A node keeps the actor of a run that has moved, and with it the code of the old version."""
    actors._wake(run_id)


@mutant(
    RunActor._try_to_recover,
    rule=_RECOVERS,
    test=f"{_TESTS}::test_reverting_a_bad_edit_is_enough",
)
def nobody_asks_for_a_parked_run(original: Original, actor: Any, run: Any) -> None:
    """A run stays parked although a node has replayed it successfully."""


@mutant(
    Ownership.may_recover,
    rule=_RECOVERS,
    test=f"{_TESTS}::test_a_paused_run_waits_for_its_operator",
)
def paused_run_is_recovered(
    original: Original, ownership: Any, run: Any, node: Any, incarnation: str
) -> Any:
    """A node takes over a parked run although an operator has paused it."""
    return original(ownership, evolve(run, run_id="not paused"), node, incarnation)


_KEPT_NAMES: Final = "tests/features/values/test_kept_names.py"


@mutant(
    KeptFields.check,
    rule="stored_field_is_not_erased",
    test=f"{_KEPT_NAMES}::test_a_rollback_does_not_erase_a_field",
)
def rollback_erases_a_field(original: Original, kept: KeptFields, where: str) -> None:
    """Older code stores a copy of an object without the field that newer code has stored."""


@mutant(
    KeptFields.concerns,
    rule="stored_field_is_not_erased",
    test="tests/features/values/test_kept_fields.py::test_fields_stay_with_their_objects",
)
def kept_field_is_not_written(original: Original, kept: KeptFields, data: bytes) -> bool:
    """An object is written back without the fields that its class lacks."""
    return False


@mutant(
    untyped_calls._filled,
    rule="default_is_filled_in_once",
    test=f"{_KEPT_NAMES}::test_a_default_that_a_run_omits_is_filled_in_once",
)
def each_replay_fills_in_the_default(original: Original, data: bytes, signature: Any) -> None:
    """A child that is named with a string gets another default in each replay."""


_MEANING: Final = "values_keep_their_meaning"
_CLASS_CHANGES: Final = "tests/codec/changes/test_class_changes.py"


@mutant(
    _Describer._tokens,
    rule=_MEANING,
    test=f"{_CLASS_CHANGES}::test_a_new_member_does_not_inherit_a_value_while_others_move",
)
def only_numbers_are_described(original: Original, describer: Any, cls: Any) -> Any:
    """A stored string becomes whichever member of its enum has that value now."""
    return {name: x for name, x in original(describer, cls).items() if type(x) is int}


@mutant(
    _Describer._converter,
    rule=_MEANING,
    test=f"{_CLASS_CHANGES}::test_the_output_of_a_converter_keeps_its_names",
)
def converters_are_not_described(original: Original, describer: Any, converter: Any) -> None:
    """After an edit of the class that a converter returns, its fields get each other's values."""


@mutant(
    key_types.with_shapes_of,
    rule=_MEANING,
    test=f"{_KEPT_NAMES}::test_keys_keep_their_type_without_source_code",
)
def keys_lose_their_type(original: Original, keys: Any, shapes: str) -> str:
    """A node without the source code of an actor reads the keys of its ``Map`` as strings."""
    return ""


@mutant(
    FieldsElsewhere.new_field,
    rule="newer_field_is_not_dropped",
    test="tests/features/values/test_newer_fields.py::test_children_keep_a_new_field",
)
def every_node_has_the_newest_code(
    original: Original, fields: Any, workflow: Any, checksums: Any
) -> None:
    """An old node charges for an order that was meant as a dry run."""


@mutant(
    Ownership.park,
    rule="parked_job_frees_its_slot",
    test="tests/features/values/test_newer_fields.py::test_a_serial_queue_keeps_its_order",
)
def new_field_costs_the_slot(original: Original, ownership: Any, operation: Any) -> None:
    """A deploy that adds a field changes the order of a serial queue."""
    original(ownership, evolve(operation, keeps_slot=False))


@mutant(
    new_fields.settled,
    rule="newer_field_is_not_dropped",
    test="tests/features/values/test_generated_deploys.py::test_no_field_is_lost_in_a_deploy",
)
def majority_establishes_a_field(original: Original, fields: Any, members: Any) -> Any:
    """A field is no longer new once most nodes have it, so the last old node drops it."""
    by_size = sorted(fields.keys() & set(members), key=lambda node: len(fields[node].known))
    return original(fields, by_size[(len(by_size) - 1) // 2 :])
