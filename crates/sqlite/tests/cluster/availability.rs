//! A missing temporary directory or a corrupt file affects at most one member, and that member is repaired.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Command;
use std::{env, fs};

use quorate::Stopped;
use quorate_sqlite::Sqlite;
use rusqlite::Connection;

use super::app::New;
use super::harness::{Cluster, IDS, assert_contains, eventually};
use super::managed::ManagedCluster;
use crate::differential::dump;
use crate::pages::{LOOKUP, PEOPLE, PageKind, corrupt_index_key, flip_random_bit};

fn with_people(size: u64) -> ManagedCluster {
    let cluster = ManagedCluster::start(size, Sqlite::default);
    cluster.write(1, PEOPLE);
    (1..=size).for_each(|id| await_rows(&cluster, id, LOOKUP, "2"));
    cluster
}

fn await_rows(cluster: &ManagedCluster, id: u64, sql: &'static str, expected: &str) {
    eventually(&format!("member {id} answers {sql} with {expected}"), || {
        let rows = cluster.try_read(id, Box::new(|db| dump::rows(db, sql)))?;
        (rows.join("; ") == expected).then_some(())
    });
}

/// Changes no row, but makes the members compare their states.
const TOUCH: &str = "UPDATE people SET id = id WHERE id = 0";

#[test]
fn large_write_needs_no_temporary_directory() {
    // SQLite considers this directory writable if it runs as root, and otherwise uses the next one that is.
    const UNUSABLE: &str = "/proc";
    if env::var_os("SQLITE_TMPDIR").is_none_or(|directory| directory != UNUSABLE) {
        let output = Command::new(env::current_exe().unwrap())
            .arg("large_write_needs_no_temporary_directory")
            .env("SQLITE_TMPDIR", UNUSABLE)
            .output()
            .unwrap();
        return assert_contains(String::from_utf8_lossy(&output.stdout), "ok. 1 passed");
    }

    for size in [1, 3] {
        let cluster = with_people(size);
        cluster.write(
            1,
            "UPDATE people SET photo = zeroblob(2000); DELETE FROM people WHERE id > 2",
        );
        (1..=size).for_each(|id| await_rows(&cluster, id, "SELECT count(*) FROM people", "2"));
    }
}

#[test]
fn member_with_a_corrupt_index_gets_a_new_copy() {
    let mut cluster = with_people(3);
    let old_id = cluster.node(3).unwrap().node();
    cluster.stop(3);
    corrupt_index_key(&cluster.database(3));
    cluster.start_member(3, Sqlite::default);

    eventually("the member is replaced", || {
        cluster.write(1, TOUCH);
        (cluster.node(3)?.node() != old_id).then_some(())
    });
    await_rows(&cluster, 3, LOOKUP, "2");
    cluster.write(1, "DELETE FROM people WHERE id = 2");
    (1..=3).for_each(|id| await_rows(&cluster, id, LOOKUP, ""));
}

#[test]
fn sole_member_backs_up_no_corrupt_index_and_rebuilds_it() {
    let mut cluster = with_people(1);
    cluster.stop(1);
    corrupt_index_key(&cluster.database(1));
    cluster.start_member(1, Sqlite::default);
    await_rows(&cluster, 1, LOOKUP, "");

    let backup = cluster.path("backup");
    cluster
        .block_on(cluster.node(1).unwrap().backup(&backup))
        .unwrap_err();
    assert!(!backup.exists());
    let reason = cluster.await_exit(1).unwrap();
    assert!(matches!(reason, Stopped::Corrupt(_)), "{reason}");
    assert_contains(reason, "index by_name");

    cluster.config(1).machine(New::default()).backup(&backup).unwrap();
    cluster.start_member(1, Sqlite::default);
    await_rows(&cluster, 1, LOOKUP, "2");
}

#[test]
fn changed_collation_is_rolled_out_without_an_outage() {
    let ascending = || Sqlite::default().on_connect(|db| db.create_collation("custom", |a, b| a.cmp(b)));
    let descending = || Sqlite::default().on_connect(|db| db.create_collation("custom", |a, b| b.cmp(a)));
    let mut cluster = ManagedCluster::start(3, ascending);
    cluster.write(1, PEOPLE);
    cluster.write(1, "CREATE INDEX custom ON people (name COLLATE custom)");
    for id in 1..=3 {
        await_rows(
            &cluster,
            id,
            "SELECT count(*) FROM sqlite_schema WHERE name = 'custom'",
            "1",
        );
        cluster.stop(id);
        cluster.start_member(id, descending);
        cluster.write(id % 3 + 1, &format!("DELETE FROM people WHERE id = {id}"));
        await_rows(&cluster, id, "PRAGMA integrity_check", "'ok'");
        cluster.await_voters();
    }
    (1..=3).for_each(|id| await_rows(&cluster, id, "SELECT count(*) FROM people", "997"));
}

#[test]
fn members_that_all_have_a_corrupt_index_stop_in_turn() {
    let mut cluster = Cluster::new();
    cluster.start_all::<New>();
    cluster.write(1, PEOPLE);
    cluster.contents();
    IDS.into_iter().for_each(|id| cluster.stop(id));
    for id in IDS {
        corrupt_index_key(&cluster.path(&format!("{id}/quorate-store/state.db")));
    }
    let mut nodes = BTreeMap::from_iter(IDS.into_iter().zip(cluster.start_all::<New>()));

    for _ in IDS {
        let stopped = eventually("a member stops", || {
            let (id, _) = nodes.iter().find(|(_, node)| node.failure().is_some())?;
            Some(*id)
        });
        // This needs both other members.
        cluster.write(stopped % 3 + 1, TOUCH);
        nodes.insert(stopped, cluster.start::<New>(stopped));
        assert_eq!(cluster.select(stopped, LOOKUP), "2");
    }
}

fn truncate_database(cluster: &mut ManagedCluster, id: u64) {
    cluster.stop(id);
    let file = File::options().write(true).open(cluster.database(id)).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    cluster.start_member(id, Sqlite::default);
}

#[test]
fn member_with_a_truncated_database_gets_a_new_copy() {
    let mut cluster = with_people(3);
    truncate_database(&mut cluster, 3);
    await_rows(&cluster, 3, "SELECT count(*) FROM people", "1000");
    cluster.await_voters();
}

#[test]
fn sole_member_reports_a_truncated_database_and_keeps_it() {
    let mut cluster = with_people(1);
    truncate_database(&mut cluster, 1);
    let error = cluster.await_exit(1).unwrap_err();
    assert!(error.damage().is_some());
    assert_contains(&error, "state.db is corrupt");
    assert_contains(&error, "restore a backup");
    assert!(cluster.database(1).metadata().unwrap().len() > 0);
}

/// Set `QUORATE_SEEDS` to run more seeds.
#[test]
fn flipped_bit_in_any_kind_of_page_stays_on_its_member() {
    let seeds = env::var("QUORATE_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let mut cluster = with_people(3);
    let expected = eventually("the contents", || cluster.try_read(1, Box::new(contents)));
    let others = [1, 2].map(|id| cluster.node(id).unwrap());
    let mut backups = 0;
    for seed in 0..seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        for kind in PageKind::ALL {
            cluster.stop(3);
            let offset = flip_random_bit(&cluster.database(3), kind, &mut random);
            let case = format!("seed {seed}, {kind:?}, offset {offset}");
            cluster.start_member(3, Sqlite::default);
            backups += u32::from(check_backup(&cluster, &case));

            eventually(&case, || {
                cluster.write(1, TOUCH);
                let check = cluster.try_read(3, Box::new(|db| dump::rows(db, "PRAGMA integrity_check")))?;
                let contents = cluster.try_read(3, Box::new(contents))?;
                (check == ["'ok'"] && contents == expected).then_some(())
            });
            cluster.await_voters();
            for id in [1, 2] {
                let contents = eventually(&case, || cluster.try_read(id, Box::new(contents)));
                assert!(contents == expected, "{case}");
            }
            assert!(others.iter().all(|node| node.failure().is_none()), "{case}");
        }
    }
    assert!(backups > 0, "a flip in a free page does not prevent a backup");
}

/// Returns all data, and the application's own schema. Members do not compare the text that defines SQLite's tables.
fn contents(db: &Connection) -> rusqlite::Result<Vec<String>> {
    let mut contents = dump::contents(db)?;
    let own_schema = "SELECT sql FROM sqlite_schema
        WHERE lower(name) IN ('people', 'by_name', 'notes', 'by_body', 'tags')";
    contents[0] = dump::rows(db, own_schema)?.join("; ");
    Ok(contents)
}

/// If member 3 writes a backup, the pages in it must pass SQLite's own check. Returns whether it did.
fn check_backup(cluster: &ManagedCluster, case: &str) -> bool {
    let node = eventually(case, || cluster.node(3));
    let (backup, file) = (cluster.path("backup"), cluster.path("pages.db"));
    if cluster.block_on(node.backup(&backup)).is_err() {
        return false;
    }
    // An export would repair the indexes, so this decompresses the image itself.
    let image = quorate::backup::with_image(&backup, |image| {
        let mut bytes = Vec::new();
        image.unwrap().read_to_end(&mut bytes).unwrap();
        Ok(bytes)
    });
    let image = image.unwrap();
    let (mut blocks, mut pages) = (&image[16..], Vec::new());
    while let Some((length, rest)) = blocks.split_first_chunk() {
        let (frame, later) = rest.split_at(u32::from_le_bytes(*length) as usize);
        pages.extend(zstd::decode_all(frame).unwrap());
        blocks = later;
    }
    fs::write(&file, pages).unwrap();
    let db = Connection::open(&file).unwrap();
    assert_eq!(
        dump::rows(&db, "PRAGMA integrity_check").unwrap(),
        ["'ok'"],
        "{case}"
    );
    true
}
