//! The sites of a cluster that has standby members.

/// One of the two groups in a members file. The members of the *active* site vote, and the others only replicate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Site {
    /// The members without the `standby` keyword.
    #[default]
    Primary,
    /// The members with the `standby` keyword. This site is active after a failover or switchover.
    Standby,
}
