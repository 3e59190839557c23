//! The single faults of a run, so that some of them can be left out when it is run again.
//!
//! - An incident is named by the source of its random numbers, not by its position among the others: leaving one
//!   out does not change the others.
//! - An incident that is left out is drawn all the same. A run from which nothing is left out is the seed's own.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use quorate_raft::NodeId;

use crate::fault::Fault;

/// One fault that happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Incident {
    /// The strike with this number.
    #[display("s{_0}")]
    Strike(u64),
    /// All faults of one packet.
    #[display("p{}-{}-{nth}", from.0, to.0)]
    Packet {
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
        /// The number of packets that the sender had sent to the receiver before.
        nth: u64,
    },
    /// The faults of the snapshot transfer with this number: it breaks off, or chunks arrive twice.
    #[display("t{_0}")]
    Transfer(u64),
}

/// The incidents that happen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kept {
    /// All that are drawn.
    #[default]
    All,
    /// Only these of those that are drawn.
    Only(BTreeSet<Incident>),
}

/// The parts that are left out of a seed's run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edits {
    /// Faults that do not happen though they were drawn.
    pub without: BTreeSet<Fault>,
    /// The incidents that happen.
    pub kept: Kept,
    /// The largest number of clients; none if all that are drawn take part.
    pub clients: Option<u64>,
    /// The number of operations after which no client begins another; none for no limit.
    pub operations: Option<u64>,
}

/// Decides which incidents happen, and remembers them.
#[derive(Clone, Debug)]
pub(crate) struct Incidents {
    kept: Kept,
    happened: Vec<Incident>,
}

impl Incidents {
    pub(crate) fn new(kept: Kept) -> Self {
        Self {
            kept,
            happened: Vec::new(),
        }
    }

    /// True if this incident, which was drawn, happens. It is then remembered.
    pub(crate) fn happens(&mut self, incident: Incident) -> bool {
        let happens = match &self.kept {
            Kept::All => true,
            Kept::Only(kept) => kept.contains(&incident),
        };
        if happens {
            self.happened.push(incident);
        }
        happens
    }

    pub(crate) fn happened(&self) -> &[Incident] {
        &self.happened
    }
}

/// A text that names no incident.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid fault ID {0:?}: expected an ID such as s3 (scheduled fault), p1-2-55 (packet fault) or t4 \
     (snapshot transfer fault), as printed by `quorate sim shrink`"
)]
pub struct NoIncident(String);

impl FromStr for Incident {
    type Err = NoIncident;

    fn from_str(text: &str) -> Result<Self, NoIncident> {
        parse(text).ok_or_else(|| NoIncident(text.to_owned()))
    }
}

fn parse(text: &str) -> Option<Incident> {
    let (kind, numbers) = text.split_at_checked(1)?;
    let numbers: Option<Vec<u64>> = numbers.split('-').map(|number| number.parse().ok()).collect();
    match (kind, &numbers?[..]) {
        ("s", &[nth]) => Some(Incident::Strike(nth)),
        ("t", &[nth]) => Some(Incident::Transfer(nth)),
        ("p", &[from, to, nth]) => Some(Incident::Packet {
            from: NodeId(from),
            to: NodeId(to),
            nth,
        }),
        _ => None,
    }
}

impl fmt::Display for Edits {
    /// Writes flags of the command line, each with a space before it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.without.is_empty() {
            write!(f, " --without {}", joined(&self.without))?;
        }
        match &self.kept {
            Kept::All => {}
            Kept::Only(kept) if kept.is_empty() => write!(f, " --only none")?,
            Kept::Only(kept) => write!(f, " --only {}", joined(kept))?,
        }
        if let Some(clients) = self.clients {
            write!(f, " --clients {clients}")?;
        }
        if let Some(operations) = self.operations {
            write!(f, " --operations {operations}")?;
        }
        Ok(())
    }
}

fn joined<T: fmt::Display>(items: &BTreeSet<T>) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    items.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKET: Incident = Incident::Packet {
        from: NodeId(1),
        to: NodeId(2),
        nth: 55,
    };

    #[test]
    fn incidents_are_known_by_their_names() {
        for incident in [Incident::Strike(3), PACKET, Incident::Transfer(4)] {
            assert_eq!(incident.to_string().parse(), Ok(incident));
        }
        for wrong in ["", "s", "x3", "p1-2", "p1-2-x", "3"] {
            assert!(wrong.parse::<Incident>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_what_is_kept_happens() {
        let mut incidents = Incidents::new(Kept::Only([PACKET].into()));
        assert!(!incidents.happens(Incident::Strike(1)));
        assert!(incidents.happens(PACKET));
        assert_eq!(incidents.happened(), [PACKET]);
    }

    #[test]
    fn edits_are_shown_as_flags() {
        let edits = Edits {
            without: [Fault::Drop, Fault::Crash].into(),
            kept: Kept::Only([Incident::Strike(3), PACKET].into()),
            clients: Some(1),
            operations: None,
        };
        assert_eq!(
            edits.to_string(),
            " --without drop,crash --only s3,p1-2-55 --clients 1"
        );
        assert_eq!(Edits::default().to_string(), "");
    }
}
