"""All metrics of a node, by topic. The tables of ``docs/operating/metrics.md`` come from here."""

from typing import Final

from flowactor.metrics.exposition import Metric


def _counter(name: str, text: str, *labels: str) -> Metric:
    return Metric(name, "counter", text, labels)


def _gauge(name: str, text: str, *labels: str) -> Metric:
    return Metric(name, "gauge", text, labels)


def _histogram(name: str, text: str, *labels: str) -> Metric:
    return Metric(name, "histogram", text, labels)


RUNS: Final = (
    _counter("flowactor_runs_started_total", "Runs that were started.", "type"),
    _counter(
        "flowactor_runs_closed_total",
        "Runs that ended as `completed`, `failed`, `cancelled`, `terminated` or `timed_out`.",
        "type",
        "status",
    ),
    _gauge("flowactor_runs_open", "Open runs, including active actors.", "type"),
    _gauge("flowactor_runs_parked", "Parked runs."),
    _gauge(
        "flowactor_runs_owned", "Open runs that this node executes. Dormant runs have no owner."
    ),
    _gauge(
        "flowactor_queue_runs",
        "Queued runs and steps that are `waiting` or `running`.",
        "queue",
        "state",
    ),
    _gauge("flowactor_queue_stalled", "1 if runs are waiting and the queue is stalled.", "queue"),
    _gauge(
        "flowactor_schedule_failing", "1 if the schedule is failing or keeps skipping.", "schedule"
    ),
    _counter(
        "flowactor_schedule_times_total",
        "Scheduled starts: `started`, `skipped`, `missed` or `refused`.",
        "schedule",
        "outcome",
    ),
    _counter(
        "flowactor_runs_deleted_total", "Runs deleted by `retention` or on `request`.", "cause"
    ),
    _counter("flowactor_runs_continued_total", "Uses of continue-as-new.", "type"),
    _counter(
        "flowactor_patches_total",
        "Histories, forks and actor messages that took the new branch of a patch, even a"
        " deprecated one.",
        "type",
        "patch",
    ),
    _counter(
        "flowactor_actor_messages_total",
        "Actor messages that `completed` or `failed`.",
        "type",
        "outcome",
    ),
    _gauge(
        "flowactor_actor_failed_messages",
        "Failed messages that await redelivery or discarding. Absent if a type has none.",
        "type",
    ),
    _counter(
        "flowactor_messages_total",
        "Messages between runs: `start`, `signal`, `update`, `cancel`, `terminate`, `wait` or"
        " `reply`, and `queue`, `admit` or `postpone` for queues. The outcome is `accepted` or an"
        " error. A queue needs few messages for the runs of its own group.",
        "kind",
        "outcome",
    ),
    _gauge(
        "flowactor_messages_undelivered", "Messages between runs that are not acknowledged yet."
    ),
    _gauge("flowactor_message_delay_seconds", "Age of the oldest undelivered message."),
    _gauge(
        "flowactor_outbox_waiting_rows", "Rows of an outbox that are yet to be delivered.", "outbox"
    ),
    _gauge("flowactor_outbox_delay_seconds", "Age of the oldest waiting row.", "outbox"),
    _gauge(
        "flowactor_outbox_refused_rows",
        "Starts and messages that the cluster has refused.",
        "outbox",
    ),
    _gauge(
        "flowactor_outbox_needs_attention",
        "1 if the relay cannot read its database, waits for another cluster, or needs a migration.",
        "outbox",
    ),
    _counter(
        "flowactor_updates_total",
        "Updates recorded as `completed`, `failed` or `refused`. Refusals that never reach the"
        " log are not counted.",
        "type",
        "outcome",
    ),
    _gauge("flowactor_updates_pending", "Unanswered updates."),
    _counter("flowactor_promises_total", "Promises that were `resolved` or `rejected`.", "outcome"),
    _gauge("flowactor_promises_open", "Unanswered promises."),
    _counter("flowactor_stream_values_total", "Values sent to streams."),
    _counter("flowactor_step_heartbeats_total", "Heartbeats whose details were recorded."),
    _counter(
        "flowactor_step_attempts_total",
        "Attempts that ended as `completed`, `failed`, `timed_out` or `cancelled`.",
        "step",
        "outcome",
    ),
    _counter("flowactor_step_retries_total", "Attempts after the first, for any reason.", "step"),
    _counter(
        "flowactor_undo_attempts_total",
        "Finished attempts of saga compensations.",
        "step",
        "outcome",
    ),
    _histogram(
        "flowactor_step_duration_seconds",
        "Duration of attempts, excluding the wait for a slot.",
        "step",
    ),
    _gauge(
        "flowactor_task_runs",
        "Open tasks that are `executing`, `waiting`, `retrying`, `delayed` or `parked`, in the"
        " groups that this node leads. A state without tasks has no series.",
        "task",
        "state",
    ),
    _counter(
        "flowactor_task_runs_closed_total",
        "Tasks that ended. Alert on `failed`, which means that no retry follows.",
        "task",
        "status",
    ),
    _counter(
        "flowactor_task_attempts_total",
        "Attempts of tasks that ended. The metrics of runs and steps count all tasks together, as"
        " `django_task`.",
        "task",
        "outcome",
    ),
    _histogram("flowactor_task_duration_seconds", "Duration of the attempts of tasks.", "task"),
    _gauge(
        "flowactor_step_slots",
        "Step slots of the node. With `--cores`, only the first process reports them, and all"
        " processes share them.",
    ),
    _gauge("flowactor_step_slots_taken", "Step slots that are in use."),
    _gauge("flowactor_workflow_threads_blocked", "Threads with workflow code that blocks."),
    _gauge("flowactor_timer_delay_seconds", "How late the most overdue timer is."),
)
WORKERS: Final = (
    _gauge(
        "flowactor_steps_waiting",
        "Steps waiting for a worker. The series without a label counts the steps that wait for a"
        " slot of the node.",
        "label",
    ),
    _gauge(
        "flowactor_steps_waited_seconds",
        "The longest time that a step has been waiting for a worker. Use `max`.",
        "label",
    ),
    _gauge(
        "flowactor_workers",
        "Connected workers that are not draining. A worker counts for each of its labels.",
        "label",
    ),
    _gauge(
        "flowactor_worker_slots", "Slots of the connected workers that are not draining.", "label"
    ),
    _gauge("flowactor_worker_slots_taken", "Slots that running steps use on workers.", "label"),
    _gauge(
        "flowactor_worker_slots_wanted",
        "Slots that the running and the waiting steps need together.",
        "label",
    ),
)
GROUPS: Final = (
    _gauge("flowactor_group_has_leader", "1 if the node knows a leader.", "group"),
    _gauge("flowactor_group_is_leader", "1 if the node is the leader.", "group"),
    _gauge(
        "flowactor_group_spare_voters",
        "How many more voters may fail before the group stops, reported by the leader. Absent on"
        " a single machine, and with `failures=0`.",
        "group",
    ),
    _gauge(
        "flowactor_failures_tolerated",
        "How many machines the cluster can lose, including those that are silent now.",
    ),
    _gauge(
        "flowactor_zones_needed",
        "Zones whose loss would stop a group. Absent with fewer than two zones.",
    ),
    _counter("flowactor_elections_total", "Elections that this node started.", "group"),
    _counter("flowactor_leader_changes_total", "New leaders that this node saw.", "group"),
    _counter(
        "flowactor_proposals_total",
        "Log entries proposed as leader. An entry can hold many operations.",
        "group",
    ),
    _counter("flowactor_entries_applied_total", "Log entries that this node applied.", "group"),
    _histogram("flowactor_commit_duration_seconds", "Time from a proposal to its commit."),
    _gauge(
        "flowactor_log_lag_entries",
        "How far a follower is behind, reported by the leader.",
        "group",
        "peer",
    ),
    _gauge(
        "flowactor_apply_lag_entries",
        "Committed entries that this node has not applied yet.",
        "group",
    ),
    _counter("flowactor_snapshots_total", "Snapshots `sent`, `installed` or `failed`.", "event"),
    _counter("flowactor_snapshots_sent_bytes_total", "Size of the snapshots sent."),
)
NODE: Final = (
    _gauge("flowactor_info", "Always 1.", "version", "cluster", "node"),
    _gauge(
        "flowactor_engine_responds",
        "0 if the engine did not respond within 2 seconds. The node's other gauges are then"
        " missing.",
    ),
    _histogram("flowactor_log_write_duration_seconds", "Time to write and sync the log."),
    _counter("flowactor_log_written_bytes_total", "Size of the log entries written."),
    _gauge(
        "flowactor_data_bytes",
        "Size of the data directory. With `--cores`, each process reports its own files.",
    ),
    _gauge(
        "flowactor_disk_free_bytes",
        "Free space on the data disk. Every process reports the whole disk, so use `min`.",
    ),
    _gauge("flowactor_disk_size_bytes", "Size of the data disk."),
    _gauge("flowactor_disk_low", "1 if the data disk is running out of space."),
    _gauge("flowactor_peer_connected", "1 if the peer is connected.", "peer"),
    _gauge(
        "flowactor_client_connections", "Connected clients, excluding those in the node's process."
    ),
    _gauge(
        "flowactor_overload_steps",
        "Steps that wait on an overloaded node for `cpu`, `connections`, `slots` or `processes`."
        " It is 0 during a short burst.",
        "resource",
    ),
    _gauge("flowactor_requests_waiting", "Changes that wait because the node is busy."),
    _counter(
        "flowactor_requests_refused_total",
        "Changes refused as `Overloaded`, because the queue was full (`count`, `bytes`) or they"
        " waited too long (`timeout`).",
        "reason",
    ),
    _gauge(
        "flowactor_certificate_expiry_timestamp_seconds",
        "When the node's certificate expires, in Unix time.",
    ),
    _counter(
        "flowactor_cpu_starved_seconds_total",
        "Time in which the process had work but could not run. Linux only.",
    ),
    _gauge(
        "flowactor_backup_age_seconds",
        "Age of the cluster's newest backup or, until there is one, of its backup schedule."
        " Absent without either. Only the members of one group report it, so use `min`.",
    ),
    _counter(
        "flowactor_problems_total",
        "Warnings and errors in the log, excluding errors in your code.",
        "event",
    ),
    _gauge("process_resident_memory_bytes", "Resident memory of the process."),
    _counter("process_cpu_seconds_total", "CPU time of the process."),
    _gauge("process_start_time_seconds", "When the process started, in Unix time."),
    _gauge("process_open_fds", "Open file descriptors."),
    _gauge("process_max_fds", "Limit on open file descriptors."),
)
CATALOG: Final = {metric.name: metric for metric in (*NODE, *RUNS, *WORKERS, *GROUPS)}
"""All metrics by name, in the order in which a node exposes them."""
