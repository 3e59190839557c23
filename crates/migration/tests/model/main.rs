//! Checks the protocol against a model of two clusters, their proxies, two replicators and concurrent operators.
//!
//! The model supplies the I/O, and the crate's functions make the decisions. [`properties`] lists what is checked.
//!
//! # Assumptions
//!
//! 1. Both clusters are linearizable and keep what they have committed. There is only one pairing.
//! 2. Clients reach etcd only through proxies. They may connect to the new cluster directly until a rollback is forced.
//! 3. A proxy stores a directive and closes the forbidden connections before it reports it, and never loses its state.
//! 4. A replicator's write can be delayed indefinitely before a proxy admits it, but etcd then applies or drops it
//!    before that proxy confirms another directive or is abandoned. A client's write has no such limit.
//! 5. An abandoned proxy is down. When it restarts, it reaches a proxy that has the abandoning command's directive or a
//!    later one.
//! 6. An operator repeats an interrupted forced rollback, and forces a rollback if the new cluster is lost after a
//!    cutover was requested. Only availability depends on this.
//! 7. A recovery replaces a new cluster that has stopped, whose directives are no longer in transit, and which had no
//!    direct clients. The model's recovery keeps all of that cluster's writes.
//!
//! A late client write or an expired lease can make etcd diverge while it is the replica. The model checks that no
//! acknowledged write is lost then, but not that a rollback remains possible.

mod bugs;
mod clusters;
mod explore;
mod operators;
mod properties;
mod proxies;
mod recoveries;
mod replicators;
mod scenarios;
mod shared;
mod world;
