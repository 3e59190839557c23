//! Fences a keyspace while it is the replica of another cluster (`docs/internals/design/migration.md`).
//!
//! - A fenced keyspace changes its keys, leases and users only by a [`FollowEntry`]. No lease expires in it.
//! - Each entry names the epoch that its sender knows, so a late or repeated one is refused.
//! - When the fence is lifted, all lease TTLs are reset, because the keyspace has not seen the renewals.
//!
//! The keyspace enforces the epoch and the fence, and protects a takeover and its [load](crate::load). It only stores the
//! other fields, for the replicator.

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::load::{LoadEntry, LoadState};
use crate::wire::{FORMAT_OF_FOLLOWER, FORMAT_OF_TAKEOVER};
use crate::{AuthCommand, Command, DecodeError, Error, Keyspace, Revision};

/// The state of two clusters of which one replicates the other. The default is that of a cluster without a partner.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Pairing {
    /// Grows with each change of the phase or the replicator.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// True if this cluster refuses the writes of clients.
    #[prost(bool, tag = "2")]
    pub is_closed: bool,
    /// The id of the old cluster.
    #[prost(uint64, tag = "3")]
    pub old_id: u64,
    /// The id of the new cluster.
    #[prost(uint64, tag = "4")]
    pub new_id: u64,
    /// The cluster that clients write to. The other one is the replica.
    #[prost(enumeration = "Side", tag = "5")]
    pub source: i32,
    /// The step that the replicator works on.
    #[prost(enumeration = "Phase", tag = "6")]
    pub phase: i32,
    /// The random id of the one process that may act.
    #[prost(uint64, tag = "7")]
    pub follower: u64,
    /// The number of heartbeats that replicators have sent.
    #[prost(uint64, tag = "8")]
    pub heartbeats: u64,
    /// The newest revision that was seen at the source.
    #[prost(int64, tag = "9")]
    pub source_revision: i64,
    /// The newest revision that was seen at the replica.
    #[prost(int64, tag = "10")]
    pub target_revision: i64,
    /// The newest revision at which both were found equal.
    #[prost(int64, tag = "11")]
    pub equal_revision: i64,
    /// The Unix time since which every comparison has found them equal.
    #[prost(int64, optional, tag = "12")]
    pub equal_since: Option<i64>,
    /// The Unix time at which all keys were last compared.
    #[prost(int64, tag = "13")]
    pub compared_at: i64,
    /// The replicator's current problems. They can name keys and users.
    #[prost(string, repeated, tag = "14")]
    pub problems: Vec<String>,
    /// The reason why the last cutover or rollback was aborted.
    #[prost(string, optional, tag = "15")]
    pub refusal: Option<String>,
    /// The proxies that fence the old cluster. Absent in a pairing that `quorate ctl follow` stored, up to release
    /// 0.2.3.
    #[prost(message, optional, boxed, tag = "16")]
    pub takeover: Option<Box<Takeover>>,
}

/// The proxies that have taken over the old cluster's client addresses.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Takeover {
    /// One proxy for each member of the old cluster. The list grows only while that cluster is the source.
    #[prost(message, repeated, tag = "1")]
    pub proxies: Vec<Proxy>,
    /// The last epoch in which the old cluster was the source.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// True if the requested cutover may proceed although the old cluster is unreachable.
    #[prost(bool, tag = "3")]
    pub is_forced: bool,
    /// The revisions per second to which the new cluster throttles its clients while a rollback is prepared.
    #[prost(uint64, optional, tag = "4")]
    pub write_limit: Option<u64>,
    /// Authenticates requests to the proxies.
    #[prost(message, required, tag = "5")]
    pub secret: ProxySecret,
    /// The client URLs of the old cluster from which replication was started.
    #[prost(string, repeated, tag = "6")]
    pub old_endpoints: Vec<String>,
    /// True while verification finds that the clusters have different data.
    #[prost(bool, tag = "7")]
    pub is_diverged: bool,
    /// The revisions per second that clients have recently written to the source.
    #[prost(uint64, tag = "8")]
    pub write_rate: u64,
    /// The revisions per second that can be replicated to the old cluster, once that has been measured.
    #[prost(uint64, optional, tag = "9")]
    pub old_capacity: Option<u64>,
    /// Present while the new cluster's data is incomplete. The keyspace maintains it, and ignores the value in an entry.
    #[prost(message, optional, tag = "10")]
    pub load: Option<LoadState>,
    /// The names of the proxies that are removed once the requested cutover or rollback has passed its preflight check.
    #[prost(string, repeated, tag = "11")]
    pub to_abandon: Vec<String>,
}

/// A random key that the new cluster shares with its proxies. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
#[prost(skip_debug)]
pub struct ProxySecret {
    /// The key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

impl std::fmt::Debug for ProxySecret {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ProxySecret(..)")
    }
}

/// A registered proxy.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Proxy {
    /// The name of the old cluster's member behind the proxy.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A host and port that reach only this proxy.
    #[prost(string, tag = "2")]
    pub address: String,
    /// The client URLs that the member advertises.
    #[prost(string, repeated, tag = "3")]
    pub client_urls: Vec<String>,
}

/// One of the two clusters. A cutover does not change these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Enumeration, derive_more::Display)]
pub enum Side {
    /// The etcd or Quorate that clients used first.
    #[display("old")]
    Old = 0,
    /// The Quorate whose [`Pairing`] decides.
    #[display("new")]
    New = 1,
}

/// The phases of a migration. A cutover or rollback goes from `Following` through the next three, and back to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Enumeration)]
pub enum Phase {
    /// No replicator has run yet.
    Unpaired = 0,
    /// The source is replicated.
    Following = 1,
    /// A cutover or rollback was requested, and is checked while clients still write.
    Preparing = 2,
    /// The source stops its writes, and the replica gets the last ones.
    Draining = 3,
    /// The attempt has been committed or aborted. The old cluster is fenced or unfenced accordingly.
    Settling = 4,
    /// Replication has ended, and the source stays in service.
    Ended = 5,
}

/// A replicator's request, which becomes one entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowEntry {
    /// The epoch that the keyspace must have.
    pub epoch: u64,
    /// The revision that the keyspace must have, if that matters.
    pub after: Option<Revision>,
    /// The new pairing, if it changes.
    pub pairing: Option<Pairing>,
    /// Commands for a fenced keyspace. The first that fails ends the entry.
    pub commands: Vec<Command>,
    /// A step for [`Keyspace::apply_load`]. Such an entry has neither a pairing nor commands.
    pub load: Option<LoadEntry>,
}

impl Side {
    /// The other cluster.
    #[must_use]
    pub fn other(self) -> Side {
        match self {
            Side::Old => Side::New,
            Side::New => Side::Old,
        }
    }
}

impl Pairing {
    /// True from the first run of a replicator until the migration has ended.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !matches!(self.phase(), Phase::Unpaired | Phase::Ended)
    }

    /// True if the migration has no proxies, and is unfinished or has left this cluster fenced. It can only be ended.
    #[must_use]
    pub fn lacks_takeover(&self) -> bool {
        self.takeover.is_none() && (self.is_active() || self.is_closed)
    }

    /// The number of revisions that the replica lacked at the last heartbeat.
    #[must_use]
    pub fn lag(&self) -> i64 {
        self.source_revision.saturating_sub(self.target_revision).max(0)
    }

    /// True while the new cluster has only a part of the old cluster's snapshot.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.load().is_some()
    }

    /// The state of the load, while the new cluster is incomplete.
    #[must_use]
    pub fn load(&self) -> Option<LoadState> {
        self.takeover.as_ref()?.load
    }

    pub(crate) fn is_switching(&self) -> bool {
        matches!(self.phase(), Phase::Preparing | Phase::Draining)
    }

    /// True from the creation of a takeover until it has ended with this cluster in service.
    pub(crate) fn needs_takeover(&self) -> bool {
        self.takeover.is_some() && (self.is_closed || self.phase() != Phase::Ended)
    }
}

impl Keyspace {
    /// The pairing, if this cluster has ever had one.
    #[must_use]
    pub fn pairing(&self) -> Option<&Pairing> {
        self.pairing.as_ref()
    }

    /// True if no key was ever written, no user or role was ever changed, and there is no lease.
    #[must_use]
    pub fn is_pristine(&self) -> bool {
        self.revision() == Revision::FIRST && self.leases().next().is_none() && self.auth.is_unchanged()
    }

    /// Begins to apply an entry. Returns the commands for [`Self::apply_followed`].
    ///
    /// # Errors
    /// [`Error::StaleFollower`] if the entry was made for another state. [`Error::InvalidPairing`] and
    /// [`Error::Incomplete`] if it would damage a takeover.
    pub fn admit_follower(&mut self, entry: FollowEntry) -> Result<Vec<Command>, Error> {
        let was_closed = self.is_closed();
        let is_wrong_epoch = entry.epoch != self.pairing().map_or(0, |pairing| pairing.epoch);
        let is_wrong_revision = entry.after.is_some_and(|after| after != self.revision());
        let writes_while_open = !was_closed && !entry.commands.is_empty();
        if is_wrong_epoch || is_wrong_revision || writes_while_open {
            return Err(Error::StaleFollower);
        }

        // Only a load may move the position of an incomplete keyspace.
        if !entry
            .commands
            .iter()
            .all(|command| matches!(command, Command::Auth(_)))
        {
            self.check_complete()?;
        }

        if let Some(pairing) = entry.pairing {
            self.pairing = Some(self.checked_pairing(pairing)?);
        }

        let mut commands = entry.commands;
        if was_closed && !self.is_closed() {
            let ids = self.leases().map(|(id, _)| id).collect();
            commands.push(Command::LeaseRenew { ids });
        }
        Ok(commands)
    }

    /// Checks the next pairing, and gives it the keyspace's own state of the load.
    fn checked_pairing(&self, mut next: Pairing) -> Result<Pairing, Error> {
        let current = self.pairing().filter(|pairing| pairing.takeover.is_some());
        let is_active = next.is_active();
        match (current, &mut next.takeover) {
            (None, None) => {}
            // A cluster that was migrated with a takeover may take part in another migration later.
            (Some(current), None) if is_active && !current.needs_takeover() => {}
            (Some(_), None) => return Err(Error::InvalidPairing(TAKEOVER_DROPPED)),
            (Some(current), Some(takeover)) => takeover.load = current.load(),
            (None, Some(takeover)) => {
                if !self.is_pristine() || self.pairing().is_some_and(Pairing::is_active) {
                    return Err(Error::InvalidPairing(NOT_EMPTY));
                }
                takeover.load = Some(LoadState {
                    complete_revision: self.revision().0,
                    is_first: true,
                    ..LoadState::default()
                });
            }
        }
        let stays_replica = next.is_closed && next.source() == Side::Old && !next.is_switching();
        if next.is_incomplete() && !stays_replica {
            return Err(Error::InvalidPairing(crate::error::INCOMPLETE));
        }
        Ok(next)
    }

    pub(crate) fn check_open(&self, command: &Command) -> Result<(), Error> {
        if self.is_closed() && is_followed(command) {
            Err(Error::Closed)
        } else {
            Ok(())
        }
    }

    fn is_closed(&self) -> bool {
        self.pairing().is_some_and(|pairing| pairing.is_closed)
    }
}

/// True if a command changes what both clusters must have in common.
fn is_followed(command: &Command) -> bool {
    match command {
        Command::Auth(AuthCommand::Login(_))
        | Command::PublishMember(_)
        | Command::Announce(_)
        | Command::Alarm { .. }
        | Command::ReportShortage { .. } => false,
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseRenew { .. }
        | Command::Auth(_) => true,
    }
}

impl FollowEntry {
    /// True if the entry can add data, so that it counts against the quota.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        self.load.is_some() || self.commands.iter().any(Command::may_grow)
    }

    /// Encodes the entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let message = EntryMessage {
            epoch: self.epoch,
            after: self.after.map(|after| after.0),
            pairing: self.pairing.clone(),
            commands: self.commands.iter().map(Command::encode).collect(),
            load: self.load.clone(),
        };
        crate::wire::with_format(message.format(), &message)
    }

    /// Decodes an entry of the log. Returns `None` for all that are for [`crate::LogEntry::decode`].
    ///
    /// # Errors
    /// If the entry is malformed, or has a command that no replicator sends.
    #[inline]
    pub fn decode(bytes: &Bytes) -> Result<Option<Box<FollowEntry>>, DecodeError> {
        let Some(&format @ (FORMAT_OF_FOLLOWER | FORMAT_OF_TAKEOVER)) = bytes.first() else {
            return Ok(None);
        };
        let message = EntryMessage::decode(bytes.slice(1..))?;
        let has_other_changes = message.pairing.is_some() || !message.commands.is_empty();
        if format != message.format() || (message.load.is_some() && has_other_changes) {
            return Err(DecodeError::Field("load"));
        }
        let command = |bytes| match Command::decode(bytes)? {
            command if is_followed(&command) => Ok(command),
            _ => Err(DecodeError::Field("commands")),
        };
        Ok(Some(Box::new(FollowEntry {
            epoch: message.epoch,
            after: message.after.map(Revision),
            pairing: message.pairing,
            load: message.load,
            commands: message
                .commands
                .into_iter()
                .map(command)
                .collect::<Result<_, _>>()?,
        })))
    }
}

#[derive(Message)]
struct EntryMessage {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(int64, optional, tag = "2")]
    after: Option<i64>,
    #[prost(message, optional, tag = "3")]
    pairing: Option<Pairing>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    commands: Vec<Bytes>,
    #[prost(message, optional, tag = "5")]
    load: Option<LoadEntry>,
}

impl EntryMessage {
    /// Entries with a load or a takeover have a later format than the others.
    fn format(&self) -> u8 {
        if self.load.is_some() || has_takeover(self.pairing.as_ref()) {
            FORMAT_OF_TAKEOVER
        } else {
            FORMAT_OF_FOLLOWER
        }
    }
}

fn has_takeover(pairing: Option<&Pairing>) -> bool {
    pairing.is_some_and(|it| it.takeover.is_some())
}

const TAKEOVER_DROPPED: &str =
    "this migration was started with --replicate-from: manage it with `quorate migrate`";
const NOT_EMPTY: &str = "cannot replicate into a cluster that has its own data or is part of another \
     migration: use --replicate-from with empty data directories";
