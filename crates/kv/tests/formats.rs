//! The stored formats: commands and snapshots. Golden files keep them stable, and random bytes must do no harm.

use crate::golden::{self, hex, unhex};
use crate::support::users::*;
use crate::support::*;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_kv::*;

/// Returns one of every command. Every field is set in at least one of them.
fn commands() -> Vec<(&'static str, Command)> {
    let leased = with_prev(Put::new("k", "v").with_lease(LeaseId(-7)));
    let alarm = |action, kind| Command::Alarm {
        action,
        alarm: Alarm { member: MEMBER, kind },
    };
    vec![
        ("put", put_command("key", "value")),
        ("put-lease", Command::Put(leased)),
        ("delete", delete_command(span("a", "z"))),
        ("txn", Command::Txn(full_txn())),
        ("compact", compact(42)),
        ("grant", grant_command(7, 60)),
        ("revoke", revoke(7)),
        ("expire", expired(7, LeaseEpoch(3))),
        ("renew", renew(&[7, 8])),
        ("member", Command::PublishMember(member())),
        ("alarm", alarm(AlarmAction::Activate, AlarmKind::NoSpace)),
        ("disarm", alarm(AlarmAction::Deactivate, AlarmKind::Corrupt)),
    ]
}

/// Returns announcements, which release 0.1.0 reads as a member that publishes itself.
fn announcements() -> Vec<(&'static str, Command)> {
    let announce = |state_check| {
        Command::Announce(Announcement {
            member: member(),
            features: Features(1),
            state_check,
        })
    };
    let compare = |reason| announce(Some(StateCheck::Compare(reason)));
    let hashed = StateHash {
        asked_at: 300,
        revision: Revision(42),
        hash: 0xdead_beef,
    };
    vec![
        ("announce", announce(None)),
        ("compare", compare(CheckReason::Periodic)),
        ("compare-start", compare(CheckReason::Start)),
        ("hashed", announce(Some(StateCheck::Hashed(hashed)))),
    ]
}

fn member() -> Member {
    Member {
        id: MEMBER,
        name: "one".into(),
        peer_urls: vec!["http://one:2380".into()],
        client_urls: vec!["http://one:2379".into(), "unix:/run/one".into()],
    }
}

/// Returns all commands that are written in format 1.
fn first_format() -> Vec<(&'static str, Command)> {
    [commands(), announcements()].concat()
}

/// Returns one of every change of users and roles.
fn auth_commands() -> Vec<(&'static str, AuthCommand)> {
    let user = || user("alice");
    let role = || role("reader");
    let password = || PasswordHash::new("$2b$10$hash");
    let login = Login {
        user: user(),
        revision: AuthRevision(9),
        digest: TokenDigest([0xab; 32]),
        issued: UnixSeconds(1_800_000_000),
    };
    let user_add = |password| {
        let user = user();
        AuthCommand::UserAdd { user, password }
    };
    let change_password = AuthCommand::UserChangePassword {
        user: user(),
        password: password(),
    };
    let permission = |access, keys| role_grant("reader", access, keys);
    let forbid = AuthCommand::RoleRevokePermission {
        role: role(),
        keys: single("k"),
    };
    vec![
        ("enable", AuthCommand::Enable),
        ("disable", AuthCommand::Disable),
        ("login", AuthCommand::Login(login)),
        ("user", user_add(Some(password()))),
        ("user-no-password", user_add(None)),
        ("user-delete", AuthCommand::UserDelete { user: user() }),
        ("password", change_password),
        ("role", AuthCommand::RoleAdd { role: role() }),
        ("grant", user_grant("alice", "reader")),
        ("revoke", user_revoke("alice", "reader")),
        ("role-delete", AuthCommand::RoleDelete { role: role() }),
        ("permit-read", permission(Access::Read, single("k"))),
        ("permit-write", permission(Access::Write, span("a", "z"))),
        ("permit-both", permission(Access::ReadWrite, KeyRange::all())),
        ("forbid", forbid),
    ]
}

/// Returns every change of users and roles, and every kind of caller.
fn proposals() -> Vec<(&'static str, Proposal)> {
    let of_user = Proposal {
        caller: Caller::User(Credentials {
            user: user("alice"),
            revision: AuthRevision(9),
        }),
        command: put_command("key", "value"),
    };
    let of_member = Proposal {
        caller: Caller::Member,
        ..of_user.clone()
    };
    let auth = auth_commands().into_iter();
    let auth = auth.map(|(name, auth)| (name, Command::Auth(auth).into()));
    auth.chain([("put-of-user", of_user), ("put-of-member", of_member)])
        .collect()
}

#[test]
fn proposals_are_written_as_ever_and_read() {
    check_golden_lines("commands-v2.txt", proposals(), Proposal::encode, Proposal::decode);
}

/// Members older than marks ignore unknown fields, wherever they are in the message.
#[test]
fn a_mark_makes_proposals_differ_and_changes_nothing() {
    let commands = commands().into_iter();
    let commands = commands.map(|(name, command)| (name, command.into()));
    for (name, proposal) in proposals().into_iter().chain(commands) {
        let plain = proposal.encode();
        let marked = proposal.encode_with_nonce(0x0102_0304_0506_0708);
        assert_eq!(
            hex(&marked),
            format!("{}710807060504030201{}", hex(&plain[..1]), hex(&plain[1..])),
            "{name}"
        );
        assert!(
            Proposal::has_nonce(&marked) && !Proposal::has_nonce(&plain),
            "{name}"
        );
        assert_ne!(
            marked,
            proposal.encode_with_nonce(0x0102_0304_0506_0709),
            "{name}"
        );
        assert_eq!(Proposal::decode(marked), Ok(proposal), "{name}");
    }
}

/// Format 1 has no callers. A program that knows only this format would apply the command for everybody.
#[test]
fn a_caller_needs_its_format() {
    for (name, proposal) in proposals() {
        let mut bytes = proposal.encode().to_vec();
        assert_eq!(bytes[0], 2, "{name}");
        bytes[0] = 1;
        assert_eq!(
            Proposal::decode(bytes.into()),
            Err(DecodeError::Field("format")),
            "{name}"
        );
    }
    let (_, of_user) = &proposals()[15];
    assert!(
        Command::decode(of_user.encode()).is_err(),
        "its caller would be lost"
    );
}

/// Commands that members propose by themselves keep format 1, so that older members can run beside newer ones.
#[test]
fn members_publish_themselves_in_the_first_format() {
    let alone = ["member", "expire", "announce", "compare", "hashed"];
    let commands = first_format();
    let mut commands = commands.iter().filter(|(name, _)| alone.contains(name));
    let is_first = |command: &Command| {
        let command = command.clone();
        let caller = Caller::Member;
        Proposal { caller, command }.encode()[0] == 1
    };
    assert!(commands.all(|(_, command)| is_first(command)));
}

/// The part of a command that release 0.1.0 reads when members publish themselves.
#[derive(Clone, PartialEq, prost::Message)]
struct OldCommand {
    #[prost(message, optional, tag = "8")]
    publish: Option<OldMember>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldMember {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    client_urls: Vec<String>,
}

/// Release 0.1.0 reads an announcement as a member that publishes itself. If the member is started with that
/// release later, it finds URLs that are not its own and publishes itself again. So nobody goes on believing that
/// it has the features.
#[test]
fn an_older_member_reads_an_announcement_as_a_member() {
    assert_eq!(announcements().len(), 4);
    for (_, announcement) in announcements() {
        let own = member();
        let bytes = announcement.encode();
        let old: OldCommand = prost::Message::decode(&bytes[1..]).unwrap();
        let old = old.publish.unwrap();
        assert_eq!((bytes[0], old.id, old.name), (1, own.id.0, own.name));
        assert_eq!(old.client_urls, own.client_urls);
        assert_eq!(old.peer_urls[0], own.peer_urls[0]);
        assert_ne!(old.peer_urls, own.peer_urls);
    }
}

/// A remark changes nothing in the keyspace, so members may ignore one that they do not know.
#[test]
fn a_remark_of_a_later_release_is_passed_over() {
    let hashed = announcements().pop().unwrap().1.encode().to_vec();
    let method = hashed.len() - 1;
    let mut later = hashed.clone();
    assert_eq!(later[method], 1);
    later[method] = 2;
    let (_, without_remark) = announcements().remove(0);
    assert_eq!(Command::decode(later.into()), Ok(without_remark));
}

#[test]
fn what_members_understand_is_in_snapshots() {
    let mut keyspace = Keyspace::new();
    let announce = announcements().pop().unwrap().1;
    ok(&mut keyspace, announce);
    let expected = [(MEMBER, Features(1))];
    assert!(keyspace.features().eq(expected));
    let written = snapshot(&mut keyspace, 100);
    let mut restored = restore(written).unwrap();
    assert!(restored.features().eq(expected) && restored.members().eq(keyspace.members()));
    ok(&mut restored, Command::PublishMember(member()));
    let is_old = restored.features().eq([(MEMBER, Features::default())]);
    assert!(is_old, "that is a member of release 0.1.0");
}

const MEMBER: MemberId = MemberId(0xdead_beef);

fn full_txn() -> Txn {
    let operands = [
        (Relation::Equal, Operand::Version(1)),
        (Relation::Greater, Operand::Create(Revision(2))),
        (Relation::Less, Operand::Mod(Revision(3))),
        (Relation::NotEqual, Operand::Value("v".into())),
        (Relation::Equal, Operand::Lease(Some(LeaseId(7)))),
    ];
    let compares = operands.map(|(relation, operand)| compare(single("k"), relation, operand));
    Txn {
        compares: compares.to_vec(),
        success: vec![
            Op::Range(full_range()),
            Op::Put(Put {
                value: Assign::Keep,
                lease: Assign::Keep,
                ..Put::new("k", "")
            }),
            delete_with_prev(KeyRange::all()),
        ],
        failure: vec![Op::Txn(then(vec![Op::Put(Put::new("k", ""))]))],
    }
}

fn full_range() -> Range {
    Range {
        at: Some(Revision(3)),
        limit: 5.try_into().ok(),
        order: SortOrder::Descend,
        target: SortTarget::Value,
        filter: RevisionFilter {
            min_mod: Some(Revision(1)),
            max_mod: Some(Revision(9)),
            min_create: Some(Revision(2)),
            max_create: Some(Revision(8)),
        },
        projection: Projection::KeysOnly,
        ..Range::new(span("a", "b"))
    }
}

fn golden_bytes(name: &str) -> Bytes {
    unhex(golden::text(name).trim_end()).into()
}

#[track_caller]
fn check_golden(name: &str, written: &str) {
    assert_eq!(golden::read(name, || written.to_owned()), written);
}

fn check_golden_bytes(name: &str, written: &[u8]) {
    check_golden(name, &(hex(written) + "\n"));
}

/// Checks that the file has a line with the name and the bytes of each item, and that these bytes are read as the item.
fn check_golden_lines<T: PartialEq + std::fmt::Debug>(
    file: &str,
    items: Vec<(&str, T)>,
    encode: fn(&T) -> Bytes,
    decode: fn(Bytes) -> Result<T, DecodeError>,
) {
    let mut lines = String::new();
    for (name, item) in items {
        let bytes = encode(&item);
        lines += &format!("{name} {}\n", hex(&bytes));
        assert_eq!(decode(bytes), Ok(item), "{name}");
    }
    check_golden(file, &lines);
}

#[test]
fn commands_are_written_as_ever_and_read() {
    check_golden_lines(
        "commands-v1.txt",
        first_format(),
        Command::encode,
        Command::decode,
    );
}

fn sample() -> Keyspace {
    let mut keyspace = Keyspace::new();
    // The alarm would refuse all later puts, and the transaction deletes every key.
    let applied = |name: &str| name != "alarm" && name != "txn";
    for (_, command) in commands().into_iter().filter(|(name, _)| applied(name)) {
        drop(keyspace.apply(command).result);
    }
    grant(&mut keyspace, 9);
    ok(&mut keyspace, leased_put("leased", "value", 9));
    ok(&mut keyspace, activate(no_space(1)));
    delete(&mut keyspace, "key");
    keyspace
}

#[test]
fn snapshots_are_written_as_ever_and_read() {
    let mut keyspace = sample();
    let written = snapshot(&mut keyspace, 1 << 20).concat();
    check_golden_bytes("snapshot-v1.txt", &written);
    let restored = restore([golden_bytes("snapshot-v1.txt")]).unwrap();
    assert_eq!(restored.state_hash(), keyspace.state_hash());
}

#[test]
fn snapshots_of_the_index_are_written_as_ever_and_read() {
    let mut files = files::Files::new();
    let mut keyspace = files.restore([golden_bytes("snapshot-v1.txt")]).unwrap();
    check_golden_bytes(
        "snapshot-v3-checksums.txt",
        &files::index_snapshot(&mut keyspace).concat(),
    );
    for name in ["snapshot-v3.txt", "snapshot-v3-checksums.txt"] {
        let mut restored = files.reopened().restore([golden_bytes(name)]).unwrap();
        assert_eq!(restored.state_hash(), sample().state_hash());
        // The index now has a checksum, whether or not it had any.
        assert!(!restored.apply(delete_command(KeyRange::all())).changes.is_empty());
        let mut hashing = restored.begin_state_hash();
        assert_eq!(
            restored.hash_step(&mut hashing, usize::MAX),
            HashStep::Done(restored.state_hash())
        );
    }
}

#[test]
fn snapshots_of_changes_are_written_as_ever_and_read() {
    let mut files = files::Files::new();
    let mut keyspace = files.keyspace();
    (0..30).for_each(|number| _ = put(&mut keyspace, &number.to_string(), ""));
    let (since, whole) = (keyspace.revision(), files::index_snapshot(&mut keyspace));
    delete(&mut keyspace, "7");
    let revision = put(&mut keyspace, "8", "new");
    ok(&mut keyspace, compact(revision));
    while keyspace.compact_step(100) {}
    let both = [files::changes_snapshot(&mut keyspace, since).unwrap(), whole].concat();
    check_golden_bytes("snapshot-v4.txt", &both.concat());
    let restored = files
        .reopened()
        .restore([golden_bytes("snapshot-v4.txt")])
        .unwrap();
    assert_eq!(restored.state_hash(), keyspace.state_hash());
}

#[test]
fn a_hash_reads_the_values_of_an_index_without_checksums_only_once() {
    let mut files = files::Files::new();
    files.restore([golden_bytes("snapshot-v1.txt")]).unwrap();
    let mut keyspace = files
        .reopened()
        .restore([golden_bytes("snapshot-v3.txt")])
        .unwrap();
    let mut hashing = keyspace.begin_state_hash();
    keyspace.hash_step(&mut hashing, usize::MAX);
    keyspace.keep_checksums(&mut hashing);
    let revision = keyspace.revision();
    assert!(files::changes_snapshot(&mut keyspace, revision).is_none());
    let saved = files::index_snapshot(&mut keyspace).concat();
    assert_eq!(saved, golden_bytes("snapshot-v3-checksums.txt"));
}

/// The next grant would overflow the counter of epochs.
#[test]
fn a_snapshot_with_an_impossible_epoch_of_leases_is_refused() {
    let whole = golden_bytes("snapshot-v1.txt");
    let (magic, frames) = whole.split_at(8);
    let (head, rest) = frames.split_at(9 + usize::from(frames[0]));
    let with_last_epoch = |epoch: &[u8]| {
        // The golden head ends with its field 3, the last epoch.
        let mut head = [&head[8..head.len() - 1], epoch].concat();
        let length = u32::try_from(head.len() - 1).unwrap().to_le_bytes();
        let checksum = crc32c::crc32c(&head).to_le_bytes();
        head.splice(0..0, [length, checksum].concat());
        restore([[magic, &head, rest].concat().into()])
    };
    assert!(with_last_epoch(&[2]).is_ok());
    let refusal = with_last_epoch(&[255, 255, 255, 255, 255, 255, 255, 255, 255, 1]).unwrap_err();
    assert!(refusal.to_string().contains("epoch"), "{refusal}");
}

/// A state with users and roles is written in the new format, and one without them in the old one.
#[test]
fn snapshots_with_users_are_written_as_ever_and_read() {
    let mut keyspace = sample();
    for (_, proposal) in proposals()
        .into_iter()
        .filter(|(name, _)| !name.contains("delete"))
    {
        drop(keyspace.apply(proposal).result);
    }
    let written = snapshot(&mut keyspace, 1 << 20).concat();
    check_golden_bytes("snapshot-v2.txt", &written);
    let mut restored = restore([golden_bytes("snapshot-v2.txt")]).unwrap();
    assert_eq!(snapshot(&mut restored, 1 << 20).concat(), written);
    assert!(restored.auth().password(&user("alice")).is_some());
    let mut as_first = written.clone();
    as_first[7] = 1;
    assert!(restore([as_first.into()]).is_err(), "format 1 has no users");
}

#[test]
fn the_hashes_are_as_ever() {
    assert_eq!(sample().hash_kv(None).unwrap().hash, 1_345_697_511);
    // Members compare this hash. If it changes, `METHOD` in `wire/member.rs` must change too.
    assert_eq!(sample().state_hash().hash, 2_732_837_031);
}

#[test]
fn a_command_of_a_newer_format_is_refused() {
    let mut bytes = put_command("k", "v").encode().to_vec();
    bytes[0] = 3;
    assert_eq!(
        Command::decode(bytes.into()),
        Err(DecodeError::UnknownFormat { found: 3, known: 2 })
    );
    assert_eq!(Command::decode(Bytes::new()), Err(DecodeError::Empty));
    assert_eq!(
        Command::decode(Bytes::from_static(&[1])),
        Err(DecodeError::Field("body"))
    );
}

fn nested(depth: usize) -> Command {
    let inner = (1..depth).fold(Txn::default(), |inner, _| then(vec![Op::Txn(inner)]));
    Command::Txn(inner)
}

#[test]
fn whatever_nesting_is_checked_is_decoded() {
    let deepest = nested(MAX_TXN_DEPTH);
    deepest.check(&Limits::default()).unwrap();
    assert_eq!(Command::decode(deepest.encode()), Ok(deepest));
}

#[test]
fn endless_nesting_is_refused() {
    assert!(matches!(
        Command::decode(nested(1000).encode()),
        Err(DecodeError::Malformed(_))
    ));
    assert_eq!(
        err(&mut Keyspace::new(), nested(MAX_TXN_DEPTH + 1)),
        Error::TooManyOps
    );
}

#[test]
fn a_decoded_value_shares_the_memory_it_came_in() {
    let bytes = put_command("key", "value").encode();
    let within = bytes.as_ptr_range();
    let Command::Put(Put {
        value: Assign::Set(value),
        ..
    }) = Command::decode(bytes.clone()).unwrap()
    else {
        panic!("a put is a put");
    };
    assert!(within.contains(&value.as_ptr()));
}

proptest! {
    #[test]
    fn commands_survive_a_round_trip(command in arb_command()) {
        prop_assert_eq!(Command::decode(command.encode()), Ok(command));
    }

    #[test]
    fn random_bytes_are_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let with_format = [1, 2].map(|format| [&[format], &bytes[..]].concat());
        for bytes in with_format.into_iter().chain([bytes.clone()]) {
            if let Ok(command) = Proposal::decode(bytes.into()) {
                Keyspace::new().apply(command);
            }
        }
        let with_magic = [&b"QUORKVS\x02"[..], &bytes].concat();
        prop_assert!(restore([bytes.into()]).is_err());
        prop_assert!(restore([with_magic.into()]).is_err());
    }

    /// Damaged commands get further into the decoder than random bytes.
    #[test]
    fn damaged_commands_are_no_harm(
        commands in prop::collection::vec((arb_command(), any::<prop::sample::Index>(), any::<u8>()), 1..20),
    ) {
        let mut keyspace = Keyspace::new();
        for (command, at, byte) in commands {
            let mut bytes = command.encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            keyspace.apply(command);
            if let Ok(damaged) = Command::decode(bytes.into()) {
                keyspace.apply(damaged);
            }
            while keyspace.compact_step(100) {}
        }
        let restored = restore(snapshot(&mut keyspace, 500)).unwrap();
        prop_assert_eq!(restored.state_hash(), keyspace.state_hash());
    }
}
