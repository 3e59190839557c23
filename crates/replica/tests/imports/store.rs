//! A minimal store with images: a list of bytes in one file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate::StateMachine;
use quorate::store::{Checkpoint, Durability, Image, Row, Store};
use serde::{Deserialize, Serialize};

/// Appends each command to its store.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct App {
    #[serde(skip)]
    pub(super) store: FileStore,
}

impl App {
    pub(super) fn importing(values: &[u8]) -> Self {
        let mut app = Self::default();
        app.store.source = values.to_vec();
        app
    }
}

impl StateMachine for App {
    type Command = u8;
    type Response = ();
    type Query = ();
    type Answer = Vec<u8>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.store)
    }

    fn apply(&mut self, value: u8) {
        self.store.pending.push(value);
    }

    fn query(&self, (): ()) -> Vec<u8> {
        [&self.store.committed[..], &self.store.pending].concat()
    }
}

type ImportHook = Box<dyn FnOnce(&Path) -> io::Result<()> + Send + Sync>;

#[derive(Default)]
pub(super) struct FileStore {
    pub(super) engine: Option<&'static str>,
    pub(super) on_import: Option<ImportHook>,
    source: Vec<u8>,
    scratch: Option<PathBuf>,
    file: PathBuf,
    mark: Option<Vec<u8>>,
    committed: Vec<u8>,
    pending: Vec<u8>,
}

/// The contents of a database whose image fails verification.
pub(super) const CORRUPT: &[u8] = b"corrupt";

impl Store for FileStore {
    fn open(&mut self, folder: &Path) -> io::Result<()> {
        self.file = folder.join("values");
        if self.file.exists() {
            let bytes = fs::read(&self.file)?;
            let (length, rest) = bytes.split_first_chunk().unwrap();
            let (mark, values) = rest.split_at(usize::from_le_bytes(*length));
            self.mark = Some(mark.to_vec());
            self.committed = values.to_vec();
        }
        Ok(())
    }

    fn mark(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.mark.clone())
    }

    fn commit(&mut self, mark: &[u8], _: Durability) -> io::Result<()> {
        self.committed.append(&mut self.pending);
        self.mark = Some(mark.to_vec());
        let draft = self.file.with_extension("new");
        fs::write(
            &draft,
            [&mark.len().to_le_bytes()[..], mark, &self.committed].concat(),
        )?;
        fs::rename(draft, &self.file)
    }

    fn check(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        let row = (!self.committed.is_empty()).then(|| Row {
            table: "values".to_owned(),
            bytes: self.committed.clone(),
        });
        Ok(Box::new(row.into_iter().map(Ok)))
    }

    fn clear(&mut self) -> io::Result<()> {
        unreachable!("copies are images")
    }

    fn insert(&mut self, _: Row) -> io::Result<()> {
        unreachable!("copies are images")
    }

    fn image(&mut self) -> io::Result<Option<Image>> {
        let pieces = Vec::from_iter(self.committed.chunks(4096).map(|piece| Ok(piece.to_vec())));
        let verdict = if self.committed == CORRUPT {
            Err(io::Error::other("bad page"))
        } else {
            Ok(())
        };
        Ok(Some(Image {
            pieces: Box::new(pieces.into_iter()),
            verify: Box::new(move || verdict),
        }))
    }

    fn install_image(&mut self, image: &mut dyn io::Read, mark: &[u8]) -> io::Result<()> {
        self.committed.clear();
        self.pending.clear();
        image.read_to_end(&mut self.pending)?;
        self.commit(mark, Durability::Synced)
    }

    fn prepare_import(&mut self, scratch: &Path) -> io::Result<()> {
        assert_eq!(fs::read_dir(scratch)?.count(), 0);
        fs::write(scratch.join("copy"), &self.source)?;
        self.committed.clone_from(&self.source);
        self.scratch = Some(scratch.to_owned());
        self.on_import.take().map_or(Ok(()), |hook| hook(scratch))
    }

    fn waits_for_import(&self) -> bool {
        true
    }

    fn engine_version(&self) -> Option<String> {
        self.engine.map(str::to_owned)
    }
}

impl Drop for FileStore {
    fn drop(&mut self) {
        if let Some(scratch) = &self.scratch {
            assert!(
                scratch.join("copy").exists(),
                "the scratch directory was deleted too early"
            );
        }
    }
}
