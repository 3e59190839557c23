//! Raft status and event types, as returned by [`Replica::status`](crate::Replica::status) and passed to an
//! [`Observer`](crate::config::Observer).

pub use quorate_raft::{
    Delivery, EntryId, Event, IncompleteLeader, Index, PeerMode, PeerStatus, Rejection, RoleKind, Status,
    Term,
};
