//! How a member moves between the stages of a secret.

use quorate_tls::{CertificateWatch, SecretFile};

use super::*;

/// Connects, and returns each end's watch over the other's certificate: the connector's, then the acceptor's.
async fn watches(connector: &Connector, acceptor: &Acceptor) -> [CertificateWatch; 2] {
    let (dialed, accepted) = socket_pair().await;
    let (dialed, accepted) = tokio::join!(
        connector.connect_watched(HOST, dialed, TIMEOUT),
        acceptor.accept_watched(accepted, TIMEOUT)
    );
    [dialed, accepted].map(|end| end.unwrap().1.unwrap())
}

#[test]
fn running_member_advances_one_stage_and_a_starting_member_any_number() {
    let stages = stages();
    for (from, earlier) in stages.iter().enumerate() {
        for (to, later) in stages.iter().enumerate() {
            let follows = to == from || to == from + 1;
            assert_eq!(later.check_follows(earlier).is_ok(), follows, "{from} to {to}");
            let at_start = later.stage().check_not_before(&earlier.stage());
            assert_eq!(at_start.is_ok(), to >= from, "{from} to {to}");
        }
    }
}

#[test]
fn rotate_and_retire_are_idempotent() {
    let [_, rotating, retired, ..] = stages();
    assert_eq!(rotating.rotate().unwrap(), rotating);
    assert_eq!(retired.retire(), retired);
}

#[test]
fn backups_are_readable_from_the_preceding_stage_on_but_not_with_a_retired_secret() {
    let stages = stages();
    for (writer, first_reader) in stages.iter().zip([0, 0, 1, 1, 3]) {
        assert_eq!(writer.backup_keys()[0], writer.backup_key());
        for (index, reader) in stages.iter().enumerate() {
            let can_read = reader.backup_keys().contains(&writer.backup_key());
            assert_eq!(can_read, index >= first_reader, "{writer:?} {reader:?}");
        }
    }
}

#[test]
fn unacceptable_file_is_ignored_and_reported_until_it_is_fixed() {
    let [first, rotating, current, next, skipping] = stages();
    let diverged = first.rotate().unwrap().retire();
    let member = Member::new(&current);
    for (text, expected) in [
        (String::new(), "no cluster secret"),
        (next.to_text()[..500].to_owned(), "truncated"),
        (ClusterSecret::generate().unwrap().to_text(), "another cluster"),
        (rotating.to_text(), "outdated"),
        (skipping.to_text(), "skips a stage"),
        (diverged.to_text(), "rotated separately"),
        (diverged.rotate().unwrap().to_text(), "rotated separately"),
    ] {
        member.load(&text);
        let problem = member.peer_port.secret_problem().unwrap();
        assert!(
            problem.contains(expected) && problem.contains("cluster.conf"),
            "{problem}"
        );
        assert_eq!(member.peer_port.secret_stage(), Some(current.stage()));
        assert_eq!(*SecretFile::open(&member.file).unwrap().current(), current);

        member.load(&current.to_text());
        assert_eq!(member.peer_port.secret_problem(), None);
    }
}

#[test]
fn port_that_misses_a_stage_keeps_up_with_the_other() {
    let [first, rotating, retired, ..] = stages();
    let member = Member::new(&first);
    rotating.replace_in(&member.file).unwrap();
    assert!(member.peer_port.refresh());
    retired.replace_in(&member.file).unwrap();
    assert!(member.client_port.refresh());
    assert_eq!(member.client_port.secret_stage(), Some(retired.stage()));
}

#[tokio::test]
async fn changed_file_renews_the_certificate_and_keeps_connections() {
    let secret = ClusterSecret::generate().unwrap();
    let member = Member::new(&secret);
    let before = watches(&member.dialer, &member.peer_port).await;
    member.load(&format!("# Edited\n{}", secret.to_text()));
    let after = watches(&member.dialer, &member.peer_port).await;
    for (mut before, after) in before.into_iter().zip(after) {
        assert_ne!(before.certificate().serial(), after.certificate().serial());
        before.check().unwrap();
    }
}

#[tokio::test]
async fn retiring_invalidates_only_connections_with_old_certificates() {
    let [first, rotating, retired, ..] = stages();
    let member = Member::new(&first);
    let [outgoing, incoming] = watches(&member.dialer, &member.peer_port).await;
    let [_, old_client] = watches(&client(&credentials(&first)), &member.client_port).await;
    let mut old = [outgoing, incoming, old_client];

    member.load(&rotating.to_text());
    for watch in &mut old {
        watch.check().unwrap();
    }
    let new = watches(&member.dialer, &member.peer_port).await;

    member.load(&retired.to_text());
    for watch in &mut old {
        assert_fails(watch.check(), "retired");
    }
    for mut watch in new {
        assert_eq!(watch.certificate().secret_stage(), Some(rotating.stage()));
        watch.check().unwrap();
    }
}
