# Grafana dashboard panels, three per row. OURS is replaced with the label matchers that select the release's metrics.
- title: Members with a leader
  unit: none
  queries:
    members: sum(etcd_server_has_leader{OURS})
- title: Leader
  unit: none
  queries:
    "{{pod}}": etcd_server_is_leader{OURS}
- title: Health findings
  unit: none
  queries:
    "{{member}} {{cause}}": max by (member, cause) (quorate_health_trouble{OURS,cause!="none"})
- title: Backup lag (age of the oldest write not yet backed up)
  unit: s
  queries:
    lag: max(quorate_backup_lag_seconds{OURS})
- title: gRPC request rate
  unit: reqps
  queries:
    "{{grpc_method}}": sum by (grpc_method) (rate(grpc_server_started_total{OURS}[$__rate_interval])) > 0
- title: gRPC error rate
  unit: reqps
  queries:
    "{{grpc_code}}": sum by (grpc_code) (rate(grpc_server_handled_total{OURS,grpc_code!="OK"}[$__rate_interval])) > 0
- title: Unary request latency (p99)
  unit: s
  queries:
    "{{pod}}": histogram_quantile(0.99, sum by (pod, le) (rate(grpc_server_handling_seconds_bucket{OURS,grpc_type="unary"}[$__rate_interval])))
- title: WAL fsync latency (p99)
  unit: s
  queries:
    "{{pod}}": histogram_quantile(0.99, sum by (pod, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{OURS}[$__rate_interval])))
- title: Peer round-trip time (p99)
  unit: s
  queries:
    "{{pod}}": histogram_quantile(0.99, sum by (pod, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{OURS}[$__rate_interval])))
- title: Pending proposals
  unit: none
  queries:
    "{{pod}}": etcd_server_proposals_pending{OURS}
- title: Database size
  unit: bytes
  queries:
    including history: max(etcd_mvcc_db_total_size_in_bytes{OURS})
    excluding history: max(quorate_keyspace_live_bytes{OURS})
    limit: min(etcd_server_quota_backend_bytes{OURS} > 0)
- title: Keys and watchers
  unit: short
  queries:
    keys: max(etcd_debugging_mvcc_keys_total{OURS})
    watchers: sum(etcd_debugging_mvcc_watcher_total{OURS})
- title: Resident memory
  unit: bytes
  queries:
    "{{pod}}": process_resident_memory_bytes{OURS}
    limit: min(quorate_memory_limit_bytes{OURS})
