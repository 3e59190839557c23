# The panels of the Grafana dashboard, three in a row. OURS stands for the labels that select the release.
- title: Members that know a leader
  unit: none
  queries:
    members: sum(etcd_server_has_leader{OURS})
- title: Leader
  unit: none
  queries:
    "{{pod}}": etcd_server_is_leader{OURS}
- title: Problems
  unit: none
  queries:
    "{{member}} {{cause}}": max by (member, cause) (quorate_health_trouble{OURS,cause!="none"})
- title: Age of the oldest write that is not in the backup
  unit: s
  queries:
    age: max(quorate_backup_lag_seconds{OURS})
- title: Calls
  unit: reqps
  queries:
    "{{grpc_method}}": sum by (grpc_method) (rate(grpc_server_started_total{OURS}[$__rate_interval])) > 0
- title: Failed calls
  unit: reqps
  queries:
    "{{grpc_code}}": sum by (grpc_code) (rate(grpc_server_handled_total{OURS,grpc_code!="OK"}[$__rate_interval])) > 0
- title: Duration of calls, 99th percentile
  unit: s
  queries:
    "{{pod}}": histogram_quantile(0.99, sum by (pod, le) (rate(grpc_server_handling_seconds_bucket{OURS,grpc_type="unary"}[$__rate_interval])))
- title: Duration of disk syncs, 99th percentile
  unit: s
  queries:
    "{{pod}}": histogram_quantile(0.99, sum by (pod, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{OURS}[$__rate_interval])))
- title: Round trips between members, 99th percentile
  unit: s
  queries:
    "{{pod}}": histogram_quantile(0.99, sum by (pod, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{OURS}[$__rate_interval])))
- title: Writes that wait
  unit: none
  queries:
    "{{pod}}": etcd_server_proposals_pending{OURS}
- title: Data
  unit: bytes
  queries:
    with history: max(etcd_mvcc_db_total_size_in_bytes{OURS})
    current: max(quorate_keyspace_live_bytes{OURS})
    limit: min(etcd_server_quota_backend_bytes{OURS} > 0)
- title: Keys and watchers
  unit: short
  queries:
    keys: max(etcd_debugging_mvcc_keys_total{OURS})
    watchers: sum(etcd_debugging_mvcc_watcher_total{OURS})
- title: Memory
  unit: bytes
  queries:
    "{{pod}}": process_resident_memory_bytes{OURS}
    limit: min(quorate_memory_limit_bytes{OURS})
