"""Known bugs, each as a wrong function that replaces one of flowactor, and the rules they break."""

from types import ModuleType
from typing import Final

from simulations.mutants import (
    calls,
    cluster,
    elections,
    filings,
    hot_path,
    keyed,
    messages,
    payouts,
    queues,
    repairs,
    replication,
    runs,
    sagas,
    storage,
    workflows,
)
from simulations.mutants.mutant import Mutant
from simulations.mutants.workload import (
    CHANGING_CLUSTER,
    CHANGING_VOTERS,
    FAILING_DISKS,
    FIXED_VOTERS,
    LATE_CODE,
    SPLIT_MEMBERSHIP,
    SWARM,
    Workload,
)

__all__ = ["CONTROLS", "MUTANTS", "RULES", "Mutant"]


def _mutants_of(module: ModuleType) -> tuple[Mutant, ...]:
    return tuple(value for value in vars(module).values() if isinstance(value, Mutant))


MUTANTS: Final = tuple(
    mutant
    for module in (
        elections,
        replication,
        storage,
        runs,
        workflows,
        calls,
        filings,
        cluster,
        hot_path,
        keyed,
        messages,
        payouts,
        queues,
        repairs,
        sagas,
    )
    for mutant in _mutants_of(module)
)


def _control(name: str, workload: Workload, seeds: int) -> Mutant:
    return Mutant(f"control-{name}", "-", "No bug: no seed may fail.", None, None, workload, seeds)


CONTROLS: Final = (
    _control("fixed-voters", FIXED_VOTERS, 60),
    _control("changing-voters", CHANGING_VOTERS, 40),
    _control("split-membership", SPLIT_MEMBERSHIP, 20),
    _control("swarm", SWARM, 20),
    _control("late-code", LATE_CODE, 20),
    _control("one-group", messages.ONE_GROUP, 20),
    _control("queued", queues.QUEUED, 20),
    _control("careless", queues.CARELESS, 10),
    _control("warm", hot_path.WARM, 20),
    _control("filings", filings.FILINGS, 20),
    _control("moving-filings", filings.MOVING_FILINGS, 4),
    _control("calls", calls.CALLS, 20),
    _control("moving-calls", calls.MOVING_CALLS, 4),
    _control("accounts", keyed.ACCOUNTS, 20),
    _control("small-pieces", keyed.SMALL_PIECES, 20),
    _control("moving-accounts", keyed.MOVING_ACCOUNTS, 4),
    _control("mailrooms", keyed.MAILROOMS, 10),
    _control("moving-mailrooms", keyed.MOVING_MAILROOMS, 2),
    _control("repairs", repairs.REPAIRS, 20),
    _control("moving-repairs", repairs.MOVING_REPAIRS, 4),
    _control("payouts", payouts.PAYOUTS, 20),
    _control("moving-payouts", payouts.MOVING_PAYOUTS, 4),
    _control("dusting", repairs.DUSTING, 4),
    _control("changing-cluster", CHANGING_CLUSTER, 8),
    _control("failing-disks", FAILING_DISKS, 12),
)
"""flowactor as it is. What catches mutants must not fail here."""

RULES: Final = (
    "vote_is_durable_before_reply",
    "term_durable_before_its_entries",
    "ack_only_durable",
    "commit_only_own_term",
    "commit_at_most_matched",
    "truncate_only_on_conflict",
    "quorum_arithmetic",
    "prevote_carries_term",
    "disruptive_server_ignored",
    "check_quorum_steps_down",
    "stalled_disk_loses_leadership",
    "readindex_waits_for_own_term",
    "transfer_times_out",
    "learner_votes_when_asked",
    "config_needs_own_term_commit",
    "no_campaign_with_unapplied_config",
    "self_removed_leader",
    "joint_left_only_when_committed",
    "snapshot_carries_config",
    "snapshot_resumes",
    "slow_follower_recovers",
    "inflight_bounded_in_bytes",
    "async_append_aba",
    "quiet_group_wakes",
    "proposal_once",
    "stale_epoch_refused",
    "transport_error_is_local",
    "restart_emits_nothing_twice",
    "followers_converge_figure7",
    "first_failed_sync_poisons",
    "torn_tail_vs_corruption",
    "applied_index_atomic",
    "recovery_idempotent",
    "disk_full_is_an_error",
    "canonical_bytes",
    "owner_epoch_compare_and_set",
    "new_owner_really_runs",
    "leader_waits_a_lease_before_reassigning",
    "failure_detected_on_idle_cluster",
    "effect_after_output_commit",
    "effect_recorded_once",
    "at_most_one_start",
    "only_failures_count",
    "culprit_alone_is_parked",
    "terminal_is_absorbing",
    "started_runs_found_by_scanning_state",
    "idle_runs_are_replayed",
    "outdated_answers_are_void",
    "one_delivery_path",
    "waiter_registered_atomically",
    "errors_are_values",
    "structured_keys",
    "timer_fires_once",
    "condition_is_true_on_resumption",
    "endless_loop_ends",
    "busy_code_receives_events",
    "closed_code_never_runs",
    "update_answered_once",
    "validator_guards_handler",
    "first_answer_counts",
    "message_once_and_in_order",
    "children_end_by_policy",
    "report_recorded_once",
    "heartbeat_resumes",
    "found_by_attributes",
    "deleted_after_retention",
    "actor_is_linearizable",
    "idle_actor_loses_nothing",
    "failed_message_is_kept",
    "held_run_stands_still",
    "fork_keeps_results",
    "one_open_run_per_id",
    "delay_ends_on_time",
    "bulk_acts_once",
    "import_is_the_same_run",
    "slot_until_the_end",
    "queue_keeps_its_rate",
    "queue_keeps_its_order",
    "time_starts_once",
    "overlap_follows_policy",
    "saga_undoes_last_first",
    "slot_hand_off",
    "two_joiners",
    "voter_is_its_disk",
    "groups_rise_with_those_present",
    "later_requests_stay_among_later_nodes",
    "unknown_level_refused",
)
"""Of Raft, storage, ownership, effects, and clusters that change. Each has at least one mutant."""
