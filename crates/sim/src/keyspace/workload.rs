//! Draws the requests of the keyspace's clients. They look at the model, so that most requests succeed, and many
//! revisions are right at the border of a compaction.

use std::num::NonZeroUsize;

use bytes::Bytes;
use quorate_kv::{
    Access, Assign, AuthCommand, Caller, Command, Compare, Credentials, DeleteRange, KeyRange, LeaseId,
    Limits, Op, Operand, Permission, Projection, Proposal, Put, Range, Relation, Revision, RevokeCause,
    RoleName, Txn, UserName, WatchSpec, WatchStart,
};

use super::model::{Model, State};
use super::rights::Rights;
use crate::rng::{Chance, Rng};

#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) rng: Rng,
    /// The number of keys in each of [`PREFIXES`].
    keys: u64,
    compactions: Chance,
    auth: Chance,
}

impl Workload {
    pub(crate) fn new(mut rng: Rng) -> Self {
        Self {
            keys: *rng.pick(&[2, 8, 40]),
            compactions: Chance::percent(*rng.pick(&[1, 4, 10])),
            auth: Chance::percent(*rng.pick(&[0, 0, 20])),
            rng,
        }
    }

    pub(crate) fn proposal(&mut self, model: &Model) -> Proposal {
        loop {
            let command = self.command(model);
            // A server proposes no transaction that writes a key twice.
            if command.check(&Limits::default()).is_ok() {
                let caller = self.caller(&model.newest);
                return Proposal { caller, command };
            }
        }
    }

    /// A put that fills a good part of a file of the log, however it is packed.
    pub(crate) fn large_put(&mut self) -> Proposal {
        let words = (0..self.rng.between(500, 2_000)).map(|_| self.rng.number());
        let value: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        Proposal {
            caller: Caller::Member,
            command: Command::Put(Put::new(self.key(), value)),
        }
    }

    pub(super) fn caller(&mut self, state: &State) -> Caller {
        let user = match self.rng.below(10) {
            0 => return Caller::Anonymous,
            1..=4 => user(),
            _ => UserName::root(),
        };
        let revision = state.rights.revision();
        Caller::User(Credentials { user, revision })
    }

    pub(super) fn range(&mut self, state: &State) -> Range {
        Range {
            at: self.rng.coin().then(|| self.revision(state)),
            limit: NonZeroUsize::new(*self.rng.pick(&[0, 1, 5])),
            projection: if self.one_in(5) {
                Projection::KeysOnly
            } else {
                Projection::KeysAndValues
            },
            ..Range::new(self.keys())
        }
    }

    pub(super) fn watch(&mut self, state: &State) -> WatchSpec {
        WatchSpec {
            start: if self.one_in(4) {
                WatchStart::Now
            } else {
                WatchStart::At(self.revision(state))
            },
            skip_puts: self.one_in(8),
            skip_deletes: self.one_in(8),
            prev_kv: self.rng.coin(),
            fragment: self.rng.coin(),
            progress_notify: self.rng.coin(),
            ..WatchSpec::new(self.keys())
        }
    }

    pub(crate) fn one_in(&mut self, cases: u64) -> bool {
        self.rng.below(cases) == 0
    }

    fn command(&mut self, model: &Model) -> Command {
        if self.rng.chance(self.compactions) {
            let revision = self.revision(&model.newest);
            return Command::Compact { revision };
        }
        if self.rng.chance(self.auth) {
            return Command::Auth(self.auth(&model.newest.rights));
        }
        let id = self.lease();
        match self.rng.below(30) {
            0..=1 => Command::LeaseGrant {
                id,
                ttl_secs: *self.rng.pick(&[1, 2, 4, 60]),
            },
            2 => Command::LeaseRenew { ids: vec![id] },
            3 => Command::LeaseRevoke {
                id,
                cause: RevokeCause::Requested,
            },
            4..=6 => Command::DeleteRange(self.delete()),
            7..=18 => Command::Txn(Txn {
                compares: (0..self.rng.below(3)).map(|_| self.compare(model)).collect(),
                success: (0..self.rng.between(1, 8)).map(|_| self.op(model)).collect(),
                failure: (0..self.rng.below(3)).map(|_| self.op(model)).collect(),
            }),
            // Larger than a small segment, even when it is packed.
            19 if self.one_in(5) => Command::Put(Put::new(self.key(), self.value(600))),
            _ => Command::Put(self.put()),
        }
    }

    /// Sets up root, a user and a role, and then changes their rights.
    fn auth(&mut self, rights: &Rights) -> AuthCommand {
        let role = RoleName::parse("role").expect("the name is not empty");
        if !rights.roles.contains_key(&role) {
            return AuthCommand::RoleAdd { role };
        }
        for (user, role) in [(UserName::root(), RoleName::root()), (user(), role.clone())] {
            match rights.users.get(&user) {
                None => return AuthCommand::UserAdd { user, password: None },
                Some(roles) if roles.is_empty() => return AuthCommand::UserGrantRole { user, role },
                Some(_) => {}
            }
        }
        let keys = KeyRange::prefix(*self.rng.pick(&PREFIXES));
        let access = *self.rng.pick(&[Access::Read, Access::Write, Access::ReadWrite]);
        match self.rng.below(16) {
            0..=4 => AuthCommand::Enable,
            5 => AuthCommand::Disable,
            6 => AuthCommand::UserDelete { user: user() },
            7 => AuthCommand::UserRevokeRole { user: user(), role },
            8..=9 => AuthCommand::RoleRevokePermission { role, keys },
            _ => AuthCommand::RoleGrantPermission {
                role,
                permission: Permission { access, keys },
            },
        }
    }

    fn compare(&mut self, model: &Model) -> Compare {
        let key = self.key();
        let operand = match (model.latest(&key), self.rng.below(5)) {
            (None, _) => Operand::Create(Revision(0)),
            (Some(kv), 0) => Operand::Value(kv.value.clone()),
            (Some(kv), 1) => Operand::Version(kv.version),
            (Some(_), 2) => Operand::Lease(Some(self.lease())),
            (Some(kv), _) => Operand::Mod(kv.mod_revision),
        };
        Compare {
            keys: KeyRange::Single(key),
            relation: Relation::Equal,
            operand,
        }
    }

    fn op(&mut self, model: &Model) -> Op {
        match self.rng.below(10) {
            0 => Op::Range(self.range(&model.newest)),
            1 => Op::DeleteRange(self.delete()),
            _ => Op::Put(self.put()),
        }
    }

    fn put(&mut self) -> Put {
        let fields = self.rng.below(12);
        let mut put = Put::new(self.key(), self.value(fields));
        put.prev_kv = self.one_in(5);
        match self.rng.below(40) {
            0 => put.value = Assign::Keep,
            1 => put.lease = Assign::Keep,
            2..=6 => put.lease = Assign::Set(Some(self.lease())),
            _ => {}
        }
        put
    }

    fn delete(&mut self) -> DeleteRange {
        DeleteRange {
            keys: if self.one_in(6) {
                self.keys()
            } else {
                KeyRange::Single(self.key())
            },
            prev_kv: self.one_in(3),
        }
    }

    /// A value that packs to about a third.
    fn value(&mut self, fields: u64) -> Vec<u8> {
        let mut value = Vec::new();
        for _ in 0..fields {
            value.extend_from_slice(b", \"resourceVersion\": ");
            value.extend_from_slice(&self.rng.number().to_le_bytes());
        }
        value
    }

    fn key(&mut self) -> Bytes {
        format!("{}{}", self.rng.pick(&PREFIXES), self.rng.below(self.keys)).into()
    }

    fn keys(&mut self) -> KeyRange {
        match self.rng.below(5) {
            0 => KeyRange::all(),
            1 => KeyRange::From(self.key()),
            2 => KeyRange::prefix(*self.rng.pick(&PREFIXES)),
            3 => KeyRange::prefix(self.key()),
            _ => KeyRange::Single(self.key()),
        }
    }

    fn lease(&mut self) -> LeaseId {
        LeaseId(*self.rng.pick(&[1, 2, 3]))
    }

    fn revision(&mut self, state: &State) -> Revision {
        let (oldest, newest) = (state.compacted.0.max(1), state.revision.0);
        let between = self
            .rng
            .between(oldest.cast_unsigned(), newest.cast_unsigned())
            .cast_signed();
        let choices = [
            oldest - 1,
            oldest,
            oldest,
            between,
            between,
            between,
            newest,
            newest,
            newest + 9,
        ];
        Revision(1.max(*self.rng.pick(&choices)))
    }
}

fn user() -> UserName {
    UserName::parse("user").expect("the name is not empty")
}

const PREFIXES: [&str; 3] = ["a/", "b/", "registry/pods/"];
