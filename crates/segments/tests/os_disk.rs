//! The engine on files of the operating system.

use std::path::Path;
use std::sync::Arc;

use crate::common::{Maintain, *};
use quorate_segments::{Position, Segments};
use quorate_wal::OsDisk;

#[test]
fn an_engine_on_real_files_is_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(OsDisk::open(dir.path()).unwrap());
    let (segments, mut background) = Segments::open(disk.clone(), Path::new(DIR), options(), &[]).unwrap();
    for main in 1..500 {
        segments.push(Position::new(main, 0), object(main)).unwrap();
        if main > 300 {
            segments.remove(Position::new(main - 300, 0)).unwrap();
        }
        background.maintain(1000).unwrap();
    }
    let list = background.list().unwrap();
    let expected = contents(&segments);
    assert_eq!(expected.len(), 300);
    drop((segments, background));

    let (segments, mut background) = Segments::open(disk, Path::new(DIR), options(), &[list]).unwrap();
    assert!(contents(&segments) == expected);
    work(&mut background);
    let files = std::fs::read_dir(dir.path().join(DIR)).unwrap();
    let lengths = files.map(|file| file.unwrap().metadata().unwrap().len());
    let dictionary = options().dictionary_bytes as u64 + 64;
    let told = segments.usage().disk_bytes;
    assert!((told..=told + dictionary).contains(&lengths.sum()));
}
