//! The differences that are known and intended. Each is described here, printed at the end of a run, and explained
//! to users in `docs/6-reference/compatibility.md`.

use crate::call::{AuthCall, Call, Compare, RoleCall};
use crate::outcome::Outcome;

/// A difference that is no failure, between the outcomes `O` of a call `C`.
pub(crate) struct Known<C = Call, O = Outcome> {
    /// A short name.
    pub(crate) name: &'static str,
    /// The difference, and the reason why it is accepted.
    pub(crate) what: &'static str,
    /// The versions of etcd that differ from Quorate, by their first parts; empty for all versions.
    pub(crate) versions: &'static [&'static str],
    pub(crate) covers: fn(&C, &O, &O) -> bool,
}

impl<C, O> Known<C, O> {
    /// True if this explains why the two outcomes of `call` differ.
    pub(crate) fn covers(&self, call: &C, etcd: &O, quorate: &O, version: &str) -> bool {
        self.is_of(version) && (self.covers)(call, etcd, quorate)
    }

    /// True if this version of etcd differs.
    pub(crate) fn is_of(&self, version: &str) -> bool {
        is_among(version, self.versions)
    }
}

/// True if `version` begins with one of `versions`, or there are none.
pub(crate) fn is_among(version: &str, versions: &[&str]) -> bool {
    versions.is_empty() || versions.iter().any(|first| version.starts_with(first))
}

/// A progress request that one server would not answer. It is not made.
pub(crate) const PROGRESS_OF_THE_FUTURE: &str = "progress-of-the-future";

/// A watcher that one server would not create. It is not asked for.
pub(crate) const WATCH_BEFORE_ALL: &str = "watch-before-all-revisions";

/// A watcher that one server would tell fewer events. It is not asked for.
pub(crate) const WATCH_AT_COMPACTED: &str = "watch-at-the-compacted-revision";

/// A range request that makes one of the servers panic. It is not made.
pub(crate) const SORT_TARGET_PANIC: &str = "sort-target-panic";

/// An update of a member to unusable URLs, which one server would accept. It is not made.
pub(crate) const MEMBER_URLS: &str = "member-update-urls";

/// A right to an invalid range of keys, which one server would grant. It is not asked for.
pub(crate) const PERMISSION_RANGE: &str = "permission-range";

/// An empty password, with which one server would let a user log in. It is not set.
pub(crate) const EMPTY_PASSWORD: &str = "empty-password";

/// A compaction by a user without the right to it, which one server would carry out. That server is not asked to.
pub(crate) const COMPACT_BY_OTHERS: &str = "compact-without-root";

/// A transaction for which one server does not check all rights. That server is not asked to carry it out.
pub(crate) const TXN_WITHOUT_RIGHTS: &str = "txn-without-rights";

/// The grant of a right that is not given, which makes one of the servers panic. It is not asked for.
pub(crate) const NO_RIGHT: &str = "no-right";

/// All known differences.
pub(crate) const KNOWN: &[Known] = &[
    Known {
        name: PROGRESS_OF_THE_FUTURE,
        what: "Quorate answers a progress request when every watcher of the stream has begun; etcd before \
               3.5.8 answers at once, though a watcher is to start at a later revision.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "unknown-compare",
        what: "Quorate refuses a compare whose target or result does not exist; etcd accepts it, with an \
               arbitrary result.",
        versions: &[],
        covers: |call, _, quorate| {
            let strange =
                |compare: &Compare| !(0..=4).contains(&compare.target) || !(0..=3).contains(&compare.result);
            matches!(call, Call::Txn(txn) if txn.compares.iter().any(strange))
                && quorate.text.starts_with("InvalidArgument: \"quorate: unknown ")
        },
    },
    Known {
        name: WATCH_BEFORE_ALL,
        what: "Quorate refuses a watcher that starts below revision 0, as the newest etcd does; etcd 3.4 and \
               3.5.1 create it, and cancel it when its start is compacted.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: WATCH_AT_COMPACTED,
        what: "A watcher that starts exactly at the compacted revision receives the deletions of that revision \
               from Quorate; etcd may have dropped them.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "member-change-unanswered",
        what: "Quorate answers that there is no such member; etcd 3.5.1 sometimes does not answer a change of \
               members that directly follows another (its raft drops one while the one before is not applied).",
        versions: &["3.5.1"],
        covers: |call, etcd, quorate| {
            matches!(
                call,
                Call::MemberUpdate { .. } | Call::MemberPromote(_) | Call::MemberRemove(_)
            ) && etcd.text.starts_with("Cancelled: \"Timeout expired\"")
                && quorate.is_refused_with("etcdserver: member not found")
        },
    },
    Known {
        name: "sort-order",
        what: "etcd 3.4 and 3.5.1 accept a sort order that does not exist; newer versions and Quorate refuse \
               it.",
        versions: &[],
        covers: |call, _, quorate| {
            quorate.is_refused_with("etcdserver: invalid sort option")
                && matches!(call, Call::Range(range) if !(0..=2).contains(&range.sort_order))
        },
    },
    Known {
        name: SORT_TARGET_PANIC,
        what: "etcd 3.4 and 3.5.1 panic when asked to sort by a target that does not exist; Quorate refuses the \
               request.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: MEMBER_URLS,
        what: "Quorate refuses to change the peer URLs of a member to invalid ones; etcd accepts them.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "kept-and-deleted",
        what: "etcd 3.4 and 3.5.1 panic when a transaction deletes all keys from one on and then puts one of \
               them with ignore_value or ignore_lease; Quorate puts it without value or lease. Such \
               transactions are not drawn.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "order-of-equals",
        what: "Quorate returns keys that are equal in the field they are sorted by in key order; etcd returns \
               more than 6 of them in no certain order. Such ranges are not drawn.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "nested-put-without-space",
        what: "During a NOSPACE alarm, Quorate refuses a put in a nested transaction; etcd checks only the \
               outermost transaction. Such transactions are not sent then.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "message-too-large",
        what: "etcd's gRPC library refuses a request of more than 2 MiB; Quorate refuses it with etcd's own \
               error for requests that are too large.",
        versions: &[],
        covers: |_, etcd, quorate| {
            etcd.text
                .starts_with("ResourceExhausted: \"grpc: received message larger than max")
                && quorate.is_refused_with("etcdserver: request is too large")
        },
    },
    Known {
        name: "id-of-a-compacted-watcher",
        what: "When a watcher is canceled because its start is compacted, Quorate frees its id; in etcd the id \
               stays taken, and the watcher can be canceled once more. The stream is closed at once.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "hash-at-the-compacted",
        what: "etcd 3.4 and 3.5.1 refuse HashKV at the compacted revision; newer ones and Quorate answer.",
        versions: &[],
        covers: |call, etcd, quorate| {
            matches!(call, Call::HashKv(_))
                && etcd.is_refused_with("etcdserver: mvcc: required revision has been compacted")
                && quorate.revision.is_some()
        },
    },
    Known {
        name: "alarm-header",
        what: "etcd 3.4 answers Alarm without a header; 3.5 and Quorate give one. It is not compared.",
        versions: &["3.4."],
        covers: |_, _, _| false,
    },
    Known {
        name: "auth-status",
        what: "etcd 3.4 has no AuthStatus, and 3.5.1 answers it only to root; newer versions and Quorate answer \
               it to anybody.",
        versions: &["3.4.", "3.5.1"],
        covers: |call, etcd, quorate| {
            matches!(call, Call::AuthStatus) && !etcd.is_answer() && quorate.is_answer()
        },
    },
    Known {
        name: PERMISSION_RANGE,
        what: "Quorate refuses a right to a range that is empty or ends before it begins, as the newest etcd \
               does; etcd 3.4 and 3.5.1 grant it. Such rights are not requested.",
        versions: &["3.4.", "3.5.1"],
        covers: |_, _, _| false,
    },
    Known {
        name: EMPTY_PASSWORD,
        what: "A user who was added with an empty password can log in to etcd with it, but not to Quorate, \
               where such a user has no password. Empty passwords are not sent.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: COMPACT_BY_OTHERS,
        what: "With authentication on, Quorate lets only root compact; etcd before 3.5.28 lets anybody \
               (CVE-2026-33413). If Quorate refuses, etcd is not asked.",
        versions: &["3.4.", "3.5.1"],
        covers: |_, _, _| false,
    },
    Known {
        name: TXN_WITHOUT_RIGHTS,
        what: "etcd 3.4 and 3.5.1 do not check the rights that a nested transaction needs, and accept an empty \
               one from anybody (GHSA-rfx7-8w68-q57q); Quorate and newer versions check them. If Quorate \
               refuses, etcd is not asked.",
        versions: &["3.4.", "3.5.1"],
        covers: |_, _, _| false,
    },
    Known {
        name: "error-without-a-code",
        what: "etcd 3.4 and 3.5.1 refuse maintenance with the code Unknown and \"auth: ...\"; Quorate uses the \
               code and the text that this error has elsewhere.",
        versions: &["3.4.", "3.5.1"],
        covers: |_, etcd, quorate| {
            let bare = etcd.text.strip_prefix("Unknown: \"auth: ");
            bare.is_some_and(|text| quorate.text.ends_with(&format!(": \"etcdserver: {text}")))
        },
    },
    Known {
        name: "who-before-what",
        what: "Quorate authenticates the caller before it checks the request; etcd refuses some invalid \
               requests whoever sends them, and takes a caller without a login for the user with the empty \
               name.",
        versions: &[],
        covers: |call, etcd, quorate| {
            let of_the_caller = [
                "etcdserver: invalid auth token",
                "etcdserver: user name is empty",
                "etcdserver: permission denied",
            ];
            let of_no_name = matches!(call, Call::Auth(AuthCall::UserGet(name)) if name.is_empty());
            let is_of_the_caller =
                |outcome: &Outcome| of_the_caller.iter().any(|text| outcome.is_refused_with(text));
            let of_the_request = etcd.text.starts_with("InvalidArgument: ") && !is_of_the_caller(etcd);
            (of_no_name || of_the_request) && is_of_the_caller(quorate)
        },
    },
    Known {
        name: NO_RIGHT,
        what: "etcd 3.4 panics when a request to grant a right names no right; newer versions and Quorate \
               refuse it.",
        versions: &["3.4."],
        covers: |_, _, _| false,
    },
    Known {
        name: "rights-of-root",
        what: "The role root has all rights: Quorate and the newest etcd list them, etcd 3.4 and 3.5.1 do not.",
        versions: &["3.4.", "3.5.1"],
        covers: |call, _, quorate| {
            matches!(call, Call::Auth(AuthCall::Role(RoleCall::Get(role))) if role == "root")
                && quorate.revision.is_some()
        },
    },
    Known {
        name: "lists-without-login",
        what: "With authentication on, etcd 3.4 and 3.5.1 show leases, members, alarms and status to anybody; \
               Quorate requires a login (CVE-2026-33413).",
        versions: &["3.4.", "3.5.1"],
        covers: |call, etcd, quorate| {
            let tells = matches!(
                call,
                Call::Leases | Call::MemberList { .. } | Call::Alarms { .. } | Call::Status
            );
            tells && etcd.is_answer() && LACKS_A_LOGIN.iter().any(|text| quorate.is_refused_with(text))
        },
    },
    Known {
        name: "leases-without-rights",
        what: "Quorate and the newest etcd list the leases only to users who may read the keys of all of them; \
               etcd 3.4 and 3.5.1 list them to anybody.",
        versions: &["3.4.", "3.5.1"],
        covers: |call, etcd, quorate| {
            matches!(call, Call::Leases)
                && etcd.is_answer()
                && quorate.is_refused_with("etcdserver: permission denied")
        },
    },
    Known {
        name: "login-without-password",
        what: "Quorate answers a login as a user without a password like any wrong login; etcd reveals that the \
               user has no password.",
        versions: &["3.4.", "3.5.1"],
        covers: |call, etcd, quorate| {
            matches!(call, Call::Auth(AuthCall::LogIn { .. }))
                && etcd.text.ends_with("password was given for no password user\"")
                && quorate.is_refused_with("etcdserver: authentication failed, invalid user ID or password")
        },
    },
    Known {
        name: "new-password-for-none",
        what: "In Quorate, a user without a password who is given one can log in with it; etcd accepts the \
               password and refuses the login. Such a password is not set.",
        versions: &["3.4.", "3.5.1"],
        covers: |_, _, _| false,
    },
    Known {
        name: "two-rights-to-one-range",
        what: "In Quorate, a right to a range replaces the earlier right of the role to it; etcd may keep both \
               if the role has a right to another range that begins at the same key. Such ranges are not drawn.",
        versions: &[],
        covers: |_, _, _| false,
    },
    Known {
        name: "order-of-rights",
        what: "Quorate lists rights to ranges that begin at the same key in the order of their ends; etcd lists \
               them in the order in which they were granted. They are compared as a set.",
        versions: &[],
        covers: |_, _, _| false,
    },
];

/// The errors for a caller who has not logged in.
const LACKS_A_LOGIN: [&str; 2] = ["etcdserver: user name is empty", "etcdserver: invalid auth token"];
