# Alert rules for Prometheus. The job of the nodes is called flowactor, as in prometheus.yml.
groups:
  - name: flowactor
    rules:
      - alert: FlowactorNodeDown
        expr: up{job="flowactor"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its runs continue on other nodes. One more failure can stop a cluster of 3."
      - alert: FlowactorNoLeader
        expr: max by (group) (flowactor_group_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has no leader"
          description: "Its runs cannot continue until a majority of its nodes is connected."
      - alert: FlowactorEngineBlocked
        expr: flowactor_engine_responds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The event loop of {{ $labels.instance }} does not respond"
          description: "Restart the node. If it happens again, report it with the log of the node."
      - alert: FlowactorLeaderChanges
        expr: max by (group) (increase(flowactor_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} changes its leader often"
          description: "Look for slow disks, overloaded CPUs and lost connections."
      - alert: FlowactorFollowerBehind
        expr: max by (group, peer) (flowactor_log_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} lacks {{ $value }} log entries of group {{ $labels.group }}"
          description: "It may be down, or its disk may be slow."
      - alert: FlowactorDiskAlmostFull
        expr: flowactor_disk_free_bytes / flowactor_disk_size_bytes < 0.1 or flowactor_disk_low > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full"
          description: "Delete finished runs or enlarge the disk. A full disk stops all runs."
      - alert: FlowactorSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (instance, le)
          (rate(flowactor_log_write_duration_seconds_bucket[10m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes to the log of {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          description: "Each commit waits for the disks of a majority."
      - alert: FlowactorRunsParked
        expr: sum by (job) (flowactor_runs_parked) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} runs are parked"
          description: "flowactor list --status parked shows them, and show ID the reason."
      - alert: FlowactorFailedMessages
        expr: sum by (job, type) (flowactor_actor_failed_messages) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Actors of type {{ $labels.type }} have {{ $value }} failed messages"
          description: "flowactor list --failing shows the actors. Fix the cause, then redeliver or discard the messages."
      - alert: FlowactorOutboxFailing
        expr: >-
          max by (job, outbox) (flowactor_outbox_refused_rows + flowactor_outbox_needs_attention) > 0
          or max by (job, outbox) (flowactor_outbox_delay_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The outbox {{ $labels.outbox }} does not deliver all its rows"
          description: "flowactor status shows the reason, and what to do about it."
      - alert: FlowactorScheduleFailing
        expr: max by (job, schedule) (flowactor_schedule_failing) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The schedule {{ $labels.schedule }} cannot start its runs"
          description: "flowactor status shows the reason, and what to do about it."
      - alert: FlowactorQueueStalled
        expr: max by (job, queue) (flowactor_queue_stalled) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Runs are waiting in the queue {{ $labels.queue }}, but it is stalled"
          description: "flowactor status shows the cause and what to do."
      - alert: FlowactorGroupAtRisk
        expr: min by (job, group) (flowactor_group_spare_voters) < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One more failure stops group {{ $labels.group }}"
          description: "flowactor status shows the missing nodes. Start or replace them before you stop another node."
      - alert: FlowactorZoneAtRisk
        expr: max by (job) (flowactor_zones_needed) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The cluster would not survive the loss of a zone"
          description: "flowactor status names the zone. Add machines in the other zones."
      - alert: FlowactorUndoFails
        expr: >-
          sum by (job, step) (increase(flowactor_undo_attempts_total{outcome=~"failed|timed_out"}[15m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The compensation {{ $labels.step }} has been failing for 30 minutes"
          description: "A saga retries it until it succeeds. The log has the runs and the errors."
      - alert: FlowactorStepsWait
        expr: flowactor_steps_waiting{label=""} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} steps on {{ $labels.instance }} are waiting for slots"
          description: "Add nodes or raise --slots. Steps that hang keep their slots."
      - alert: FlowactorNodeOverloaded
        expr: flowactor_overload_steps{resource!="slots"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} steps on {{ $labels.instance }} are waiting for {{ $labels.resource }}"
          description: "flowactor status says what to do."
      - alert: FlowactorStepsWaitForWorkers
        # Allow for the time that your autoscaler needs to start a worker.
        expr: max by (job, label) (flowactor_steps_waited_seconds) > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A step has waited {{ $value | humanizeDuration }} for a worker with the label {{ $labels.label }}"
          description: "flowactor workers shows whether the workers are missing or busy. Start more of them."
      - alert: FlowactorTimersLate
        expr: max by (job) (flowactor_timer_delay_seconds) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Timers are {{ $value | humanizeDuration }} late"
          description: "The leader of their group cannot commit, or is overloaded."
      - alert: FlowactorWorkflowsBlocked
        expr: flowactor_workflow_threads_blocked > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Workflow code blocks {{ $value }} threads of {{ $labels.instance }}"
          description: "Search the log for WorkflowBlocked, and move the line that it names into a step."
      - alert: FlowactorCpuStarved
        expr: rate(flowactor_cpu_starved_seconds_total[5m]) > 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} waits for a CPU {{ $value | humanizePercentage }} of the time"
          description: "Raise the CPU limit of its container, or move other work off its machine."
      - alert: FlowactorInternalErrors
        expr: >-
          sum by (instance, event) (increase(flowactor_problems_total{event=~"ActorFailed|RequestFailed|StorageFailed|RunDiverged"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.event }} in the log of {{ $labels.instance }}"
          description: "docs/operating/troubleshooting.md says what the event means."
      - alert: FlowactorBackupTooOld
        # This suits daily backups. Set it to a little more than your own interval.
        expr: min by (job) (flowactor_backup_age_seconds) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has not been backed up for {{ $value | humanizeDuration }}"
          description: "flowactor list schedule=flowactor.backups shows the scheduled runs, and show ID their errors."
      - alert: FlowactorCertificateExpires
        expr: flowactor_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Run flowactor cert renew, and copy the files. The node needs no restart."
