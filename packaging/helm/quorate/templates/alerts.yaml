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
        # A member that waits for a place serves no metrics, so this must fire without any series.
        - alert: QuorateNoLeader
          expr: absent(etcd_server_has_leader{ {{- $ours }}} == 1)
          for: 1m
          labels: {severity: critical, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: No member of {{ $cluster }} reports a leader. The logs of its pods say what to do.
        - alert: QuorateMemberMissing
          expr: count by (namespace, job) (etcd_server_is_learner{ {{- $ours }}} == 0) < {{ int .Values.size }}
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Only {{ "{{ $value }}" }} of the {{ int .Values.size }} members of {{ $cluster }} run and vote.
        - alert: QuorateWritesFail
          expr: quorate_health{ {{- $ours }},state="failing"} == 1
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Writes through {{ "{{ $labels.pod }}" }} of {{ $cluster }} fail. Its log names the cause.
        - alert: QuorateAlarm
          expr: max by (namespace, job, alarm_type) (etcd_debugging_server_alarms{ {{- $ours }}}) > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: The alarm {{ "{{ $labels.alarm_type }}" }} is raised in {{ $cluster }}.
        # The finding also shows wrong credentials while nothing is written.
        - alert: QuorateBackupBehind
          expr: >-
            max by (namespace, job) (quorate_backup_lag_seconds{ {{- $ours }}}) > 60
            or max by (namespace, job) (quorate_health_trouble{ {{- $ours }},cause="backup_behind"}) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The backup of {{ $cluster }} does not keep up. The log of its leader names the cause.
        # The causes include slow disks, low space and certificates that expire.
        - alert: QuorateTrouble
          expr: max by (namespace, job, member, cause) (quorate_health_trouble{ {{- $ours }},cause!="backup_behind"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The cluster {{ $cluster }} has the problem {{ "{{ $labels.cause }}{{ with $labels.member }} at {{ . }}{{ end }}" }}.
        - alert: QuorateLeaderChangesOften
          expr: max by (namespace, job) (increase(etcd_server_leader_changes_seen_total{ {{- $ours }}}[15m])) > 5
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The leader of {{ $cluster }} has changed more than five times in 15 minutes.
        - alert: QuorateClientsRefused
          expr: >-
            rate(quorate_client_memory_refusals_total{ {{- $ours }}}[5m]) > 0
            or rate(quorate_client_connections_closed_total{ {{- $ours }}}[5m]) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Clients have reached the limits of {{ "{{ $labels.pod }}" }} of {{ $cluster }}. Give it more memory.
{{- end }}
