use super::*;

fn of(kind: AlarmKind) -> Alarm {
    Alarm { kind, ..no_space(1) }
}

fn alarm(action: AlarmAction, kind: AlarmKind) -> Command {
    let alarm = of(kind);
    Command::Alarm { action, alarm }
}

#[test]
fn no_space_refuses_what_grows_and_nothing_else() {
    let mut keyspace = prefix_of_three();
    grant(&mut keyspace, 7);
    ok(&mut keyspace, alarm(AlarmAction::Activate, AlarmKind::NoSpace));
    assert_eq!(err(&mut keyspace, put_command("a", "1")), Error::NoSpace);
    assert_eq!(err(&mut keyspace, grant_command(8, 1)), Error::NoSpace);
    let nested = otherwise(vec![Op::Txn(then(vec![put_op("a")]))]);
    assert_eq!(err(&mut keyspace, Command::Txn(nested)), Error::NoSpace);
    assert_eq!(delete(&mut keyspace, "a"), 1);
    txn(&mut keyspace, then(vec![delete_op(single("b"))]));
    ok(&mut keyspace, compact(3));
    ok(&mut keyspace, revoke(7));
    assert_eq!(keyspace.range(&range(KeyRange::all())).unwrap().count, 1);
    ok(&mut keyspace, alarm(AlarmAction::Deactivate, AlarmKind::NoSpace));
    put(&mut keyspace, "a", "1");
}

#[test]
fn corrupt_refuses_every_write_but_no_read() {
    let mut keyspace = prefix_of_three();
    grant(&mut keyspace, 7);
    ok(&mut keyspace, alarm(AlarmAction::Activate, AlarmKind::Corrupt));
    let writes = [
        put_command("a", "1"),
        delete_command(single("a")),
        Command::Txn(then(vec![])),
        compact(3),
        revoke(7),
    ];
    for write in writes {
        assert_eq!(err(&mut keyspace, write), Error::Corrupt);
    }
    assert!(get(&keyspace, "a").is_some());
}

#[test]
fn a_shortage_is_known_as_long_as_its_alarm() {
    let report = Command::ReportShortage {
        member: MemberId(1),
        resource: Resource::Disk,
    };
    let mut keyspace = Keyspace::new();
    assert_eq!(Command::decode(report.encode()).unwrap(), report);
    ok(&mut keyspace, report);
    assert_eq!(err(&mut keyspace, put_command("a", "1")), Error::NoSpace);
    let mut keyspace = restore(snapshot(&mut keyspace, 100)).unwrap();
    assert_eq!(keyspace.shortage(&of(AlarmKind::NoSpace)), Some(Resource::Disk));
    assert_eq!(keyspace.shortage(&of(AlarmKind::Corrupt)), None);
    ok(&mut keyspace, alarm(AlarmAction::Deactivate, AlarmKind::NoSpace));
    assert_eq!(keyspace.shortage(&of(AlarmKind::NoSpace)), None);
    assert_eq!(keyspace.alarms().count(), 0);
}

#[test]
fn alarms_are_listed_by_member() {
    let mut keyspace = Keyspace::new();
    let raised = no_space(1);
    let answer = ok(&mut keyspace, alarm(AlarmAction::Activate, AlarmKind::NoSpace));
    assert_eq!(answer, Response::Alarm(vec![raised]));
    assert_eq!(keyspace.alarms().collect::<Vec<_>>(), [raised]);
    let answer = ok(&mut keyspace, alarm(AlarmAction::Deactivate, AlarmKind::Corrupt));
    assert_eq!(answer, Response::Alarm(vec![]), "there is none to lift");
}
