//! Prepares the data directory of a new cluster from the contents of an embedded store.
//!
//! An import is written to a [`Staging`] directory, like a restore. A rejected import therefore changes nothing. After
//! a crash, the node refuses to start instead of telling its peers that it has no import, and the next attempt deletes
//! the leftovers.

use std::path::Path;
use std::{fs, io};

use quorate_node::application::import_fingerprint;
use quorate_node::codec::Origin;
use quorate_node::storage::origin;
use quorate_raft::MemberKind;

use super::BackupError;
use super::restore::chunks_of;
use super::staging::{IMPORT_SCRATCH, Staging};
use crate::config::Config;
use crate::error::StartError;
use crate::machine::Machine;
use crate::storage::{self, Beginning, StorageError, identity};

/// Imports a machine that has an embedded store, after `fill` has populated it.
pub(super) fn import<M: Machine>(
    config: &Config,
    machine: M,
    fill: impl FnOnce(&mut M) -> io::Result<()>,
) -> Result<(), StartError> {
    check(config)?;
    let staging = config.stage().map_err(|error| start_error(config, error))?;
    let scratch = staging.path().join(IMPORT_SCRATCH);
    let scratch_failed = |error| storage::failed(&scratch.display().to_string(), error);
    fs::create_dir(&scratch).map_err(scratch_failed)?;
    write(config, &staging, &scratch, machine, fill)?;
    fs::remove_dir_all(&scratch).map_err(scratch_failed)?;
    staging.finish().map_err(|error| start_error(config, error))
}

/// Detects mistakes before the database is read, which can take minutes.
fn check(config: &Config) -> Result<(), StartError> {
    config.check()?;
    config.refuse_joining()?;
    config.configuration()?;
    if storage::is_used(&config.data_dir) {
        return Err(StartError::Storage(StorageError::NotEmpty {
            directory: config.data_dir.display().to_string(),
            found: identity::FILE.to_owned(),
        }));
    }
    Ok(())
}

/// Consumes the machine, so that the store closes its files before `scratch` is deleted, even after an error or panic.
fn write<M: Machine>(
    config: &Config,
    staging: &Staging,
    scratch: &Path,
    mut machine: M,
    fill: impl FnOnce(&mut M) -> io::Result<()>,
) -> Result<(), StartError> {
    let rejected = |error| StartError::config("state", error);
    let kind = machine.kind();
    fill(&mut machine).map_err(rejected)?;
    let origin = prepare_store(config, &mut machine, scratch).map_err(rejected)?;
    let origin_file = origin::format(origin).map(|text| (origin::FILE, text));
    let chunks = chunks_of(&mut machine).map_err(rejected)?;
    let staged = config.clone().data_dir(staging.path());
    let files = origin_file.into_iter().chain(config.import_ancestry());
    staged.prepare(kind, files, Beginning::restored(None), |_| Ok(chunks))
}

/// Lets the store validate its data, and returns the origin to record.
fn prepare_store(config: &Config, machine: &mut impl Machine, scratch: &Path) -> io::Result<Origin> {
    let store = machine
        .embedded_store()
        .expect("only a machine with a store is imported");
    store.prepare_import(scratch)?;
    // A witness discards the data, so it need not have been given the same database.
    if store.waits_for_import() && config.kind() == MemberKind::Full {
        import_fingerprint(machine).map(Origin::Import)
    } else {
        Ok(Origin::Unrecorded)
    }
}

fn start_error(config: &Config, error: BackupError) -> StartError {
    if let BackupError::Prepare(error) = error {
        error
    } else if let BackupError::File { path, source } = error {
        storage::failed(&path.display().to_string(), source).into()
    } else {
        storage::failed(&config.data_dir.display().to_string(), io::Error::other(error)).into()
    }
}
