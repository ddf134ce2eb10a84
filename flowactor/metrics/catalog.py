"""All metrics of a node. ``docs/operating/metrics.md`` explains them, and a test compares both."""

from typing import Final

from flowactor.metrics.exposition import Metric


def _counter(name: str, text: str, *labels: str) -> Metric:
    return Metric(name, "counter", text, labels)


def _gauge(name: str, text: str, *labels: str) -> Metric:
    return Metric(name, "gauge", text, labels)


def _histogram(name: str, text: str, *labels: str) -> Metric:
    return Metric(name, "histogram", text, labels)


_ALL: Final = (
    _gauge("flowactor_info", "Always 1.", "version", "cluster", "node"),
    _gauge("flowactor_engine_responds", "0 if the event loop of the node is blocked."),
    _counter("flowactor_runs_started_total", "Runs started on this node.", "type"),
    _counter("flowactor_runs_closed_total", "Runs that ended on this node.", "type", "status"),
    _gauge("flowactor_runs_open", "Open runs of the groups that this node leads.", "type"),
    _gauge("flowactor_runs_parked", "Parked runs of the groups that this node leads."),
    _gauge("flowactor_runs_owned", "Open runs that this node executes."),
    _counter("flowactor_runs_deleted_total", "Closed runs that were deleted.", "cause"),
    _counter("flowactor_runs_continued_total", "Histories that began anew.", "type"),
    _counter("flowactor_patches_total", "Uses of the new code of a patch.", "type", "patch"),
    _counter("flowactor_actor_messages_total", "Messages that actors handled.", "type", "outcome"),
    _gauge("flowactor_actor_failed_messages", "Failed messages that wait for an operator.", "type"),
    _counter("flowactor_messages_total", "Handled messages between runs.", "kind", "outcome"),
    _gauge("flowactor_messages_undelivered", "Messages between runs that have no answer."),
    _gauge("flowactor_message_delay_seconds", "How long the oldest of them has waited."),
    _gauge("flowactor_outbox_waiting_rows", "Rows that are yet to be delivered.", "outbox"),
    _gauge("flowactor_outbox_delay_seconds", "How long the oldest of them has waited.", "outbox"),
    _gauge("flowactor_outbox_refused_rows", "Rows that the cluster has refused.", "outbox"),
    _gauge("flowactor_outbox_needs_attention", "1 if the relay reports a problem.", "outbox"),
    _gauge("flowactor_queue_runs", "Runs that are waiting or running.", "queue", "state"),
    _gauge("flowactor_queue_stalled", "1 if runs wait and the queue is stalled.", "queue"),
    _gauge("flowactor_schedule_failing", "1 if the schedule cannot start its runs.", "schedule"),
    _counter(
        "flowactor_schedule_times_total",
        "Times of schedules: started, skipped, missed or refused.",
        "schedule",
        "outcome",
    ),
    _counter("flowactor_updates_total", "Answers of updates.", "type", "outcome"),
    _gauge("flowactor_updates_pending", "Updates without an answer."),
    _counter("flowactor_promises_total", "Answers to promises.", "outcome"),
    _gauge("flowactor_promises_open", "Promises without an answer."),
    _counter("flowactor_stream_values_total", "Values added to streams."),
    _counter("flowactor_step_heartbeats_total", "Heartbeats whose details were recorded."),
    _counter("flowactor_step_attempts_total", "Attempts that ended.", "step", "outcome"),
    _counter("flowactor_step_retries_total", "Attempts after the first one.", "step"),
    _counter("flowactor_undo_attempts_total", "Attempts that undo a saga.", "step", "outcome"),
    _histogram("flowactor_step_duration_seconds", "Duration of attempts.", "step"),
    _gauge("flowactor_task_runs", "Open tasks.", "task", "state"),
    _counter("flowactor_task_runs_closed_total", "Tasks that ended.", "task", "status"),
    _counter("flowactor_task_attempts_total", "Attempts of tasks that ended.", "task", "outcome"),
    _histogram("flowactor_task_duration_seconds", "Duration of the attempts of tasks.", "task"),
    _gauge("flowactor_step_slots", "Slots for steps on this node."),
    _gauge("flowactor_step_slots_taken", "Slots in use."),
    _gauge("flowactor_steps_waiting", "Steps that wait for a worker, or for slots.", "label"),
    _gauge("flowactor_overload_steps", "Steps that an overloaded node holds back.", "resource"),
    _gauge("flowactor_steps_waited_seconds", "The longest current wait for a worker.", "label"),
    _gauge("flowactor_workers", "Connected workers that take steps.", "label"),
    _gauge("flowactor_worker_slots", "Slots of these workers.", "label"),
    _gauge("flowactor_worker_slots_taken", "Their slots that this node's steps use.", "label"),
    _gauge("flowactor_worker_slots_wanted", "Slots for running and waiting steps.", "label"),
    _gauge("flowactor_workflow_threads_blocked", "Threads with workflow code that blocks."),
    _gauge("flowactor_timer_delay_seconds", "How late the most overdue timer is."),
    _counter("flowactor_proposals_total", "Log entries proposed by this node.", "group"),
    _counter("flowactor_entries_applied_total", "Log entries applied by this node.", "group"),
    _histogram("flowactor_commit_duration_seconds", "From a proposal to its commit."),
    _counter("flowactor_elections_total", "Elections that this node started.", "group"),
    _counter("flowactor_leader_changes_total", "New leaders that this node saw.", "group"),
    _gauge("flowactor_group_has_leader", "1 if this node knows a leader.", "group"),
    _gauge("flowactor_group_is_leader", "1 if this node leads the group.", "group"),
    _gauge("flowactor_group_spare_voters", "Voters that may fail before it stops.", "group"),
    _gauge("flowactor_failures_tolerated", "Machines that the cluster can lose, or has lost."),
    _gauge("flowactor_zones_needed", "Zones whose loss would stop a group, if there are several."),
    _gauge("flowactor_log_lag_entries", "Entries that a follower lacks.", "group", "peer"),
    _gauge("flowactor_apply_lag_entries", "Committed entries not applied here yet.", "group"),
    _counter("flowactor_snapshots_total", "Transferred states.", "event"),
    _counter("flowactor_snapshots_sent_bytes_total", "Size of the states that were sent."),
    _histogram("flowactor_log_write_duration_seconds", "Writing and syncing the log."),
    _counter("flowactor_log_written_bytes_total", "Data of the log entries written."),
    _gauge("flowactor_data_bytes", "Size of the data directory."),
    _gauge("flowactor_disk_low", "1 if the disk is running out of space."),
    _gauge("flowactor_disk_free_bytes", "Space on the disk that the node can use."),
    _gauge("flowactor_disk_size_bytes", "Size of that disk."),
    _gauge("flowactor_peer_connected", "1 if there is a connection to the node.", "peer"),
    _gauge("flowactor_client_connections", "Clients connected to this node."),
    _gauge("flowactor_requests_waiting", "Changes that wait because the node is busy."),
    _counter("flowactor_requests_refused_total", "Changes refused as Overloaded.", "reason"),
    _gauge("flowactor_certificate_expiry_timestamp_seconds", "When the node's certificate ends."),
    _counter("flowactor_cpu_starved_seconds_total", "Time with work to do and no CPU to do it."),
    _gauge("flowactor_backup_age_seconds", "Age of the newest backup of the cluster."),
    _counter("flowactor_problems_total", "Warnings and errors in the log.", "event"),
    _gauge("process_resident_memory_bytes", "Memory of the process."),
    _counter("process_cpu_seconds_total", "Processor time of the process."),
    _gauge("process_start_time_seconds", "When the process started, in Unix time."),
    _gauge("process_open_fds", "Open files and sockets."),
    _gauge("process_max_fds", "Their highest possible number."),
)
CATALOG: Final = {metric.name: metric for metric in _ALL}
"""By name, in the order of the page."""
