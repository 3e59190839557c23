//! Tests of the client port with real servers on free ports and real disks.

#![allow(clippy::unwrap_used, reason = "a test fails by a panic")]

mod grpc;
mod harness;

mod audit;
mod auth;
mod backup;
mod budget;
mod cluster;
mod cluster_secret;
mod dashboard;
mod demands;
mod election;
mod exposition;
mod gateway;
mod health;
mod hostile;
mod hostile_http;
mod http;
mod incidents;
mod kv;
mod later_starts;
mod lease;
mod limits;
mod lock;
mod maintenance;
mod metrics;
mod migration;
mod offline;
mod peers;
mod range_stream;
mod reflection;
mod restarts;
mod rights;
mod security_report;
mod silent;
mod space;
mod tls;
mod tokens;
mod txn;
mod usage;
mod users;
mod watch;
mod wire;
