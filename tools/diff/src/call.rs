//! One call, as it is drawn. Revisions and leases are relative to the state, so that a call still means the same
//! when others before it are left out.

use bytes::Bytes;

/// A revision in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rev {
    /// This number, whatever the state.
    Exactly(i64),
    /// This far from the current revision.
    Current(i64),
    /// This far from the compacted revision.
    Compacted(i64),
}

/// A lease in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseRef {
    /// This id.
    Id(i64),
    /// The id that the server picked for the grant with this number. The count begins anew after the last grant.
    Picked(usize),
}

/// A pair of `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
}

impl Keys {
    /// One key, without a range.
    pub(crate) fn single(key: &'static str) -> Keys {
        Keys {
            key: key.into(),
            range_end: Bytes::new(),
        }
    }
}

/// A member in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberRef {
    /// The member that receives the call.
    Itself,
    /// This id.
    Id(u64),
}

#[derive(Clone, Debug)]
pub(crate) struct Range {
    pub(crate) keys: Keys,
    pub(crate) limit: i64,
    pub(crate) revision: Rev,
    pub(crate) sort_order: i32,
    pub(crate) sort_target: i32,
    pub(crate) serializable: bool,
    pub(crate) keys_only: bool,
    pub(crate) count_only: bool,
    pub(crate) min_mod: Rev,
    pub(crate) max_mod: Rev,
    pub(crate) min_create: Rev,
    pub(crate) max_create: Rev,
}

impl Range {
    /// A read of these keys without any option.
    pub(crate) fn of(keys: Keys) -> Range {
        Range {
            keys,
            limit: 0,
            revision: Rev::Exactly(0),
            sort_order: 0,
            sort_target: 0,
            serializable: false,
            keys_only: false,
            count_only: false,
            min_mod: Rev::Exactly(0),
            max_mod: Rev::Exactly(0),
            min_create: Rev::Exactly(0),
            max_create: Rev::Exactly(0),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Put {
    pub(crate) key: Bytes,
    pub(crate) value: Value,
    pub(crate) lease: LeaseRef,
    pub(crate) prev_kv: bool,
    pub(crate) ignore_value: bool,
    pub(crate) ignore_lease: bool,
}

impl Put {
    /// A put without a lease or any option.
    pub(crate) fn of(key: impl Into<Bytes>, value: Value) -> Put {
        Put {
            key: key.into(),
            value,
            lease: LeaseRef::Id(0),
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }
    }
}

/// A value. A long one is given only by its length.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Text(Bytes),
    Long { bytes: usize },
}

#[derive(Clone, Debug)]
pub(crate) struct Delete {
    pub(crate) keys: Keys,
    pub(crate) prev_kv: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Compare {
    pub(crate) keys: Keys,
    pub(crate) result: i32,
    pub(crate) target: i32,
    pub(crate) operand: Operand,
}

/// The operand of a compare, whether or not it fits the target.
#[derive(Clone, Debug)]
pub(crate) enum Operand {
    Unset,
    Version(i64),
    Create(Rev),
    Mod(Rev),
    Value(Bytes),
    Lease(LeaseRef),
}

#[derive(Clone, Debug)]
pub(crate) enum Op {
    Empty,
    Range(Range),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Txn {
    pub(crate) compares: Vec<Compare>,
    pub(crate) success: Vec<Op>,
    pub(crate) failure: Vec<Op>,
}

impl Txn {
    /// A transaction that always carries out these operations.
    pub(crate) fn of(success: Vec<Op>) -> Txn {
        Txn {
            success,
            ..Txn::default()
        }
    }

    /// True if the transaction has neither compares nor operations.
    pub(crate) fn is_empty(&self) -> bool {
        self.compares.is_empty() && self.success.is_empty() && self.failure.is_empty()
    }

    /// True if the transaction contains another one.
    pub(crate) fn has_another(&self) -> bool {
        let mut ops = self.success.iter().chain(&self.failure);
        ops.any(|op| matches!(op, Op::Txn(_)))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Watch {
    pub(crate) stream: Stream,
    pub(crate) id: i64,
    pub(crate) keys: Keys,
    pub(crate) start: Rev,
    pub(crate) filters: Vec<i32>,
    pub(crate) prev_kv: bool,
    pub(crate) fragment: bool,
    pub(crate) progress_notify: bool,
}

/// One of the two watch streams of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    First,
    Second,
}

impl Stream {
    /// Both streams.
    pub(crate) const ALL: [Stream; 2] = [Stream::First, Stream::Second];
}

/// A call of one of the services. A few consist of several requests in a row, so that the effect of the first one
/// does not last.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Range(Range),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
    /// Identical transactions from several writers at once, each of which puts this many keys.
    ConcurrentWrites {
        writers: usize,
        keys: usize,
    },
    Compact {
        revision: Rev,
        physical: bool,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    /// Grants a lease that would end soon, reads it, and revokes it.
    GrantBriefly {
        ttl: i64,
    },
    Revoke(LeaseRef),
    KeepAlive(LeaseRef),
    TimeToLive {
        lease: LeaseRef,
        keys: bool,
    },
    Leases,
    Watch(Watch),
    CancelWatch {
        stream: Stream,
        id: i64,
    },
    Progress(Stream),
    MemberList {
        linearizable: bool,
    },
    MemberAdd {
        urls: Vec<String>,
    },
    MemberRemove(u64),
    MemberUpdate {
        member: MemberRef,
        urls: Vec<String>,
    },
    MemberPromote(MemberRef),
    Status,
    HashKv(Rev),
    Defragment,
    MoveLeader(MemberRef),
    Alarms {
        kind: i32,
    },
    /// Raises an alarm, tries what it forbids and what it allows, and ends it.
    Alarmed {
        kind: i32,
        member: MemberRef,
    },
    AuthStatus,
    AuthDisable,
    Authenticate {
        name: String,
        password: String,
    },
    /// A call about users, roles and rights. These are drawn only if rights are compared.
    Auth(AuthCall),
}

/// A call of the authentication service, or a change of the user who makes the following calls.
#[derive(Clone, Debug)]
pub(crate) enum AuthCall {
    Enable,
    /// If this succeeds, the following calls are made without a token, because etcd before 3.6 refuses old tokens
    /// even with authentication off.
    Disable,
    UserAdd {
        name: String,
        password: String,
        no_password: bool,
    },
    UserDelete(String),
    UserChangePassword {
        name: String,
        password: String,
    },
    UserGet(String),
    UserList,
    UserGrantRole {
        user: String,
        role: String,
    },
    UserRevokeRole {
        user: String,
        role: String,
    },
    Role(RoleCall),
    /// Logs in. If this succeeds, the following calls are made as this user.
    LogIn {
        name: String,
        password: String,
    },
    /// The following calls are made without a token.
    LogOut,
    /// The following calls are made with this text as their token.
    Forge(String),
}

/// A call about roles and their rights.
#[derive(Clone, Debug)]
pub(crate) enum RoleCall {
    Add(String),
    Delete(String),
    Get(String),
    List,
    /// `kind` may be a number that the protocol does not have. Without `keys` no permission is sent at all.
    Grant {
        role: String,
        kind: i32,
        keys: Option<Keys>,
    },
    Revoke {
        role: String,
        keys: Keys,
    },
}
