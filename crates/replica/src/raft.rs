//! The state and the events of the consensus core, as [`Replica::status`](crate::Replica::status) and an
//! [`Observer`](crate::config::Observer) show them.

pub use quorate_raft::{
    Delivery, EntryId, Event, IncompleteLeader, Index, PeerMode, PeerStatus, Rejection, RoleKind, Status,
    Term,
};
