//! Checks that restores and surveys agree about a backup with corrupt, foreign or replaced objects.

mod catalog;
mod chunk_fields;
pub(crate) mod fixture;
mod golden;
mod short_log;
mod standing;
mod takeover;

use std::time::Duration;

use quorate_node::codec::frame::ClusterId;

use self::fixture::{LINEAGE, TestBackup};
use crate::names::{BaseName, Lineage, Piece};
use crate::objects::LogChunk;
use crate::{ArchiveError, Moment, Survey};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn foreign_heartbeat_does_not_hide_corrupt_chunk() {
    let backup = TestBackup::load();
    backup.truncate_chunk(3);
    backup.put_chunk(4, &foreign_heartbeat_after(&backup.chunk(2)));

    assert_restore_stops_at_chunk_3(&backup);
    assert_chunk_3_is_lost(&backup.verify());
    assert_chunk_3_is_lost(&backup.archive.list().unwrap());
}

#[test]
fn foreign_heartbeat_does_not_change_restorable_range() {
    // The other cluster numbers its heartbeat according to its own log, which may be longer.
    for number in [5, 9] {
        let backup = TestBackup::load();
        let own = heartbeat_after(&backup.chunk(3));
        backup.put_chunk(4, &own);
        let spans = backup.verify().spans;
        backup.put_chunk(number, &foreign_heartbeat_after(&own));

        let too_late = backup.restore(Moment::Time(own.as_of + HOUR / 2));
        assert!(matches!(too_late, Err(ArchiveError::NotKept(_))), "{too_late:?}");
        assert_eq!(backup.restore(Moment::Time(own.as_of)), Ok(30));
        assert_eq!(backup.restore(Moment::Latest), Ok(30));
        for survey in [backup.verify(), backup.archive.list().unwrap()] {
            assert_eq!(survey.spans, spans);
            assert!(survey.losses.is_empty(), "{survey:?}");
        }
    }
}

#[test]
fn own_heartbeat_shows_that_corrupt_chunk_was_empty() {
    let backup = TestBackup::load();
    backup.put_chunk(4, &heartbeat_after(&backup.chunk(3)));
    backup.put_chunk(5, &heartbeat_after(&backup.chunk(4)));
    backup.truncate_chunk(4);

    assert_eq!(backup.restore(Moment::Latest), Ok(30));
    assert!(backup.verify().losses.is_empty());
}

#[test]
fn claim_or_closing_chunk_does_not_hide_corrupt_chunk() {
    // Both are built from the newest readable chunk.
    for chunk_after in [claim_after, closing_chunk_after] {
        let backup = TestBackup::load();
        backup.truncate_chunk(3);
        backup.put_chunk(4, &chunk_after(&backup.chunk(2)));

        assert_restore_stops_at_chunk_3(&backup);
        assert_chunk_3_is_lost(&backup.verify());
    }
}

#[test]
fn outdated_last_chunk_does_not_hide_restorable_revisions() {
    // Copying a backup over one with more chunks leaves the surplus chunks in place.
    let backup = TestBackup::load();
    backup.put_chunk(4, &heartbeat_after(&backup.chunk(0)));

    assert_eq!(backup.verify().spans[0].last.revision, 30);
    assert_eq!(backup.restore(Moment::Revision(30)), Ok(30));
}

#[test]
fn closing_chunk_does_not_hide_repaired_chunk() {
    // The lineage was closed while chunk 3 was corrupt.
    let backup = TestBackup::load();
    backup.put_chunk(4, &closing_chunk_after(&heartbeat_after(&backup.chunk(2))));

    assert_eq!(backup.restore(Moment::Revision(30)), Ok(30));
}

#[test]
fn intact_closed_lineage_is_restored() {
    let backup = TestBackup::load();
    backup.put_chunk(4, &closing_chunk_after(&backup.chunk(3)));

    assert_eq!(backup.restore(Moment::Latest), Ok(30));
    assert!(backup.verify().losses.is_empty());
}

#[test]
fn verify_finishes_if_discontiguous_chunk_is_replaced() {
    let backup = TestBackup::load();
    let name = LINEAGE.log_object(3);
    let original = backup.chunk(3);
    let contiguous = backup.archive.keys.seal(&name, &original.encode()).unwrap();
    backup.put_chunk(3, &original.next());

    let mut reads = 0;
    backup.after_read(move |read, objects| {
        if read != name {
            return;
        }
        reads += 1;
        assert!(reads < 100, "verify keeps reading {name}");
        // The first read finds the end of the log, and the second verifies the chunk.
        if reads == 2 {
            objects.insert(name.clone(), contiguous.clone());
        }
    });

    assert_chunk_3_is_lost(&backup.verify());
    assert!(
        backup.verify().losses.is_empty(),
        "the next run must see the repair"
    );
}

#[test]
fn end_object_of_foreign_base_does_not_change_restore() {
    let backup = TestBackup::load();
    let stray = put_foreign_end_object(&backup);

    assert_eq!(backup.restore(Moment::Latest), Ok(30));
    assert_eq!(backup.restore(Moment::Revision(23)), Ok(23));
    let survey = backup.verify();
    assert!(survey.losses.is_empty(), "{survey:?}");
    assert_eq!(survey.damage[0].object, stray.of(Piece::Part(0)));
}

#[test]
fn log_is_not_replayed_on_foreign_base() {
    let backup = TestBackup::load();
    let own = backup.archive.bases(LINEAGE).unwrap().pop().unwrap();
    let foreign = put_foreign_end_object(&backup);
    let part = backup.archive.reading(own.parts()).next_as(Some).unwrap();
    backup.put(foreign.of(Piece::Part(0)), &part);

    let restored = backup.replay(Moment::Latest).unwrap();
    assert_eq!(restored.revision(), 30);
    assert_eq!(ClusterId(restored.cluster), backup.chunk(3).writer.cluster);

    // No entry is applied after the base, so only the base itself can be rejected.
    let restored = backup.replay(Moment::Revision(23)).unwrap();
    assert_eq!(ClusterId(restored.cluster), backup.chunk(3).writer.cluster);
}

#[test]
fn source_ends_at_last_entry_before_heartbeats() {
    let backup = TestBackup::load();
    let last = backup.replay(Moment::Latest).unwrap().last();
    for number in 4..20 {
        let [source] = &backup.archive.sources().unwrap()[..] else {
            panic!("one lineage must give one source");
        };
        assert_eq!(source.data.last(), Some(last));
        assert_eq!(source.data.revision, Some(30));
        backup.put_chunk(number, &heartbeat_after(&backup.chunk(number - 1)));
    }
}

#[test]
fn source_excludes_entries_that_cannot_be_restored() {
    let backup = TestBackup::load();
    backup.truncate_chunk(3);

    let restorable = backup.replay(Moment::Revision(23)).unwrap().last();
    assert_eq!(backup.archive.sources().unwrap()[0].data.last(), Some(restorable));
}

#[test]
fn source_has_ancestry_of_its_base() {
    let backup = TestBackup::load();
    let base = backup.archive.bases(LINEAGE).unwrap().pop().unwrap();
    let mut end = backup.archive.base_end(&base).unwrap();
    end.ancestry.ancestors.insert(ClusterId(7), end.meta.id);
    backup.put(base.label().to_owned(), &end.encode());

    assert_eq!(backup.archive.sources().unwrap()[0].data.ancestry, end.ancestry);
}

/// Adds the end object of another cluster's base, under a name that a restore tries first.
fn put_foreign_end_object(backup: &TestBackup) -> BaseName {
    let newest = backup.archive.bases(LINEAGE).unwrap().pop().unwrap();
    let mut end = backup.archive.base_end(&newest).unwrap();
    end.cluster = ClusterId(end.cluster.0 + 1);
    let name = BaseName {
        id: newest.name.id + 1,
        ..newest.name
    };
    backup.put(name.of(Piece::End(1)), &end.encode());
    name
}

fn claim_after(previous: &LogChunk) -> LogChunk {
    LogChunk {
        claim: Some(1),
        ..previous.next()
    }
}

fn closing_chunk_after(previous: &LogChunk) -> LogChunk {
    LogChunk {
        closed_for: Some(Lineage(2)),
        ..previous.next()
    }
}

#[test]
fn highest_revision_covers_unreadable_chunks() {
    let backup = TestBackup::load();
    let highest = || backup.replay(Moment::Revision(8)).unwrap().highest_revision;
    assert_eq!(highest(), 30);
    for number in (0..=3).rev() {
        backup.truncate_chunk(number);
        assert!(highest() >= 30, "chunks from {number} on are corrupt");
    }
}

fn heartbeat_after(previous: &LogChunk) -> LogChunk {
    LogChunk {
        as_of: previous.as_of + HOUR,
        lease: Some(HOUR),
        ..previous.next()
    }
}

fn foreign_heartbeat_after(previous: &LogChunk) -> LogChunk {
    let mut heartbeat = heartbeat_after(previous);
    heartbeat.writer.cluster = ClusterId(previous.writer.cluster.0 + 1);
    heartbeat
}

#[track_caller]
fn assert_restore_stops_at_chunk_3(backup: &TestBackup) {
    let latest = backup.restore(Moment::Latest);
    let Err(ArchiveError::Broken { damage, reached }) = &latest else {
        panic!("expected a broken log, got {latest:?}");
    };
    assert_eq!(damage.object, LINEAGE.log_object(3));
    assert_eq!(backup.restore(Moment::Revision(reached.revision)), Ok(23));
}

#[track_caller]
fn assert_chunk_3_is_lost(survey: &Survey) {
    assert_eq!(survey.losses.len(), 1, "{survey:?}");
    assert_eq!(survey.losses[0].after.unwrap().revision, 23);
    assert_eq!(survey.losses[0].before, None);
    assert_eq!(survey.damage[0].object, LINEAGE.log_object(3));
}
