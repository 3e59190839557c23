//! The data with which a cluster started, as members report it in their handshakes.

/// The data with which a member's cluster started. See [`founding`](crate::founding).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub enum Origin {
    /// The member has no record, for example because it has no embedded store, was restored from a backup, or was
    /// created by release 0.2.1. It is compatible with every origin.
    #[default]
    #[display("unknown data")]
    Unrecorded,
    /// The member has no data, and does not know yet whether another member has an import.
    #[display("no data")]
    Undecided,
    /// The cluster started with an empty store.
    #[display("an empty database")]
    Empty,
    /// The cluster started with the import that has this fingerprint.
    #[display("imported database {_0:016x}")]
    Import(u64),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct WireOrigin {
    #[prost(bool, tag = "1")]
    is_decided: bool,
    #[prost(fixed64, optional, tag = "2")]
    import: Option<u64>,
}

impl Origin {
    pub(super) fn to_wire(self) -> Option<WireOrigin> {
        let import = match self {
            Self::Unrecorded => return None,
            Self::Undecided | Self::Empty => None,
            Self::Import(fingerprint) => Some(fingerprint),
        };
        let is_decided = self != Self::Undecided;
        Some(WireOrigin { is_decided, import })
    }

    pub(super) fn from_wire(wire: Option<WireOrigin>) -> Self {
        match wire {
            None => Self::Unrecorded,
            Some(wire) if wire.is_decided => wire.import.map_or(Self::Empty, Self::Import),
            Some(_) => Self::Undecided,
        }
    }
}
