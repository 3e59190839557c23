{{- if .Values.monitoring.alerts -}}
{{- $ours := include "quorate.series" . -}}
{{- $cluster := printf "%s/%s" .Release.Namespace (include "quorate.name" .) -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorate.monitoringMetadata" . | nindent 2 }}
spec:
  groups:
    - name: {{ $cluster }}
      rules:
        # A member that is waiting to join the cluster exports no metrics, so this alert must also fire without series.
        - alert: QuorateNoLeader
          expr: absent(etcd_server_has_leader{ {{- $ours }}} == 1)
          for: 1m
          labels: {severity: critical, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: No member of Quorate cluster {{ $cluster }} reports a leader.
            description: >-
              The cluster has no leader, or Prometheus cannot scrape the members. Run `quorate status` in a member's
              pod for the cause and the next step.
        - alert: QuorateMemberMissing
          expr: count by (namespace, job) (etcd_server_is_learner{ {{- $ours }}} == 0) < {{ int .Values.size }}
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Only {{ "{{ $value }}" }} of {{ int .Values.size }} voting members of Quorate cluster {{ $cluster }} are up.
            description: >-
              At least one member is down, cannot be scraped, or has not yet become a voting member. Check the pod
              status and logs.
        - alert: QuorateWritesFail
          expr: quorate_health{ {{- $ours }},state="failing"} == 1
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Writes to member "{{ "{{ $labels.pod }}" }}" of Quorate cluster {{ $cluster }} are failing.
            description: >-
              The member's health status is "failing". Run `quorate status` in its pod for the cause.
        - alert: QuorateAlarm
          expr: max by (namespace, job, alarm_type) (etcd_debugging_server_alarms{ {{- $ours }}}) > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Quorate cluster {{ $cluster }} has an active {{ "{{ $labels.alarm_type }}" }} alarm.
            description: >-
              Run `quorate ctl alarm list` to identify the member that raised the alarm.
        - alert: QuorateSplitBrain
          expr: max by (namespace, job) (quorate_health_trouble{ {{- $ours }},cause="split_brain"}) > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Quorate cluster {{ $cluster }} has detected split brain.
            description: >-
              Two clusters with a common origin are running. Keep all volumes, stop the clients, and run
              `quorate recover` in a member's pod to compare the clusters and choose one.
        # The backup_behind health finding also detects invalid credentials on an idle cluster, which has no backup lag.
        - alert: QuorateBackupBehind
          expr: >-
            max by (namespace, job) (quorate_backup_lag_seconds{ {{- $ours }}}) > 60
            or max by (namespace, job) (quorate_health_trouble{ {{- $ours }},cause="backup_behind"}) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Continuous backup of Quorate cluster {{ $cluster }} is lagging or failing.
            description: >-
              The backup lag exceeds 60 seconds, or a member reports the backup_behind health finding. Check the
              leader's log for the cause.
        - alert: QuorateMigrationDiverged
          expr: max by (namespace, job) (quorate_health_trouble{ {{- $ours }},cause="migration_diverged"}) > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Quorate cluster {{ $cluster }} and the other cluster of its live migration have different data.
            description: >-
              A cutover or rollback is refused until the replica is repaired. Run `quorate migrate check` for the
              difference and the remedy.
        # This alert also covers a replication lag that is unknown.
        - alert: QuorateMigrationStalled
          expr: max by (namespace, job) (quorate_health_trouble{ {{- $ours }},cause="migration_stalled"}) > 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: Replication for the live migration of Quorate cluster {{ $cluster }} is failing.
            description: >-
              The replicator is not running or reports a problem. Run `quorate status` in a member's pod for the
              cause and the next step.
        - alert: QuorateMigrationBehind
          expr: max by (namespace, job) (quorate_follow_lag_revisions{ {{- $ours }}}) > 1000
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The replica in the live migration of Quorate cluster {{ $cluster }} is {{ "{{ $value }}" }} revisions behind.
            description: >-
              These writes would be lost together with the source. Run `quorate migrate check` to see whether the
              replica can keep up.
        # Health findings include slow disks, low disk space and expiring certificates.
        - alert: QuorateTrouble
          expr: max by (namespace, job, member, cause) (quorate_health_trouble{ {{- $ours }},cause!~"backup_behind|split_brain|migration_diverged|migration_stalled"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Quorate cluster {{ $cluster }} reports health finding {{ `{{ $labels.cause }}{{ with $labels.member }} on member "{{ . }}"{{ end }}` }}.
            description: >-
              Run `quorate status` in a member's pod for details. For a description of each health finding,
              see `quorate docs health`.
        - alert: QuorateLeaderChangesOften
          expr: max by (namespace, job) (increase(etcd_server_leader_changes_seen_total{ {{- $ours }}}[15m])) > 5
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Quorate cluster {{ $cluster }} has had more than five leader changes in 15 minutes.
            description: >-
              Check for pod restarts, slow disks and network problems between the members.
        - alert: QuorateClientsRefused
          expr: >-
            rate(quorate_client_memory_refusals_total{ {{- $ours }}}[5m]) > 0
            or rate(quorate_client_connections_closed_total{ {{- $ours }}}[5m]) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Member "{{ "{{ $labels.pod }}" }}" of Quorate cluster {{ $cluster }} is rejecting requests or closing client connections.
            description: >-
              Clients have reached the member's request memory budget or connection limits. Increase
              resources.limits.memory in the Helm values.
{{- end }}
