//! Opens connections. Every connection gets the application's functions, collations and settings.

use std::ffi::CStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, OpenFlags};

use crate::error::StorageError;
use crate::files::Files;
use crate::native;

/// An application's function that configures a connection.
pub(crate) type OnConnect = Arc<dyn Fn(&Connection) -> rusqlite::Result<()> + Send + Sync>;

/// All paths must be absolute, because SQLite would interpret a relative one such as `file:a` or `:memory:`.
#[derive(Clone)]
pub(crate) struct Connector {
    on_connect: Vec<OnConnect>,
    vfs: &'static CStr,
}

impl Connector {
    /// Creates a connector whose connections keep their temporary files beside `files`.
    pub(crate) fn new(files: &Files, on_connect: &[OnConnect]) -> Self {
        native::install_error_log();
        Self {
            on_connect: on_connect.to_vec(),
            vfs: native::vfs_for(files.directory()),
        }
    }

    /// Opens a connection for writing, and creates the file if it does not exist.
    pub(crate) fn read_write(&self, path: &Path) -> Result<Connection, StorageError> {
        self.open(
            path,
            OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE,
        )
    }

    pub(crate) fn read_only(&self, path: &Path) -> Result<Connection, StorageError> {
        let db = self.open(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        // A reader can outlive the installation of a snapshot. It must not then delete the new database's WAL.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        read_header(&db)?;
        Ok(db)
    }

    /// Opens a read-only connection that sees the last commit until it is closed.
    pub(crate) fn pinned(&self, path: &Path) -> Result<Connection, StorageError> {
        let db = self.read_only(path)?;
        db.execute_batch("BEGIN")?;
        read_header(&db)?;
        Ok(db)
    }

    /// Opens a database without locking it or creating files beside it. Reads are valid only if it does not change.
    pub(crate) fn immutable(&self, path: &Path) -> Result<Connection, StorageError> {
        let bytes = path.as_os_str().as_bytes();
        let escaped: String = bytes.iter().map(|byte| format!("%{byte:02x}")).collect();
        let uri = format!("file:{escaped}?immutable=1");
        self.open(
            Path::new(&uri),
            OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI,
        )
    }

    fn open(&self, path: &Path, access: OpenFlags) -> Result<Connection, StorageError> {
        let flags = access | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut db = Connection::open_with_flags_and_vfs(path, flags, self.vfs)?;
        db.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        // Without `fullfsync`, macOS leaves synced writes in the drive's cache.
        db.execute_batch("PRAGMA foreign_keys = ON; PRAGMA fullfsync = ON")?;

        db.authorizer(Some(authorize_on_connect))?;
        for on_connect in &self.on_connect {
            on_connect(&db).map_err(StorageError::OnConnect)?;
        }
        db.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
        Ok(db)
    }
}

/// Reads a pragma whose value is a 32-bit count.
pub(crate) fn pragma_count(db: &Connection, name: &str) -> rusqlite::Result<u64> {
    db.pragma_query_value(None, name, |row| row.get::<_, u32>(0))
        .map(u64::from)
}

/// SQLite opens the WAL, and chooses the commit that a transaction sees, only at the first read.
fn read_header(db: &Connection) -> rusqlite::Result<()> {
    pragma_count(db, "page_count").map(drop)
}

/// Prevents unreplicated writes, and ignores the storage settings that most existing applications have.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "all other actions write, or change the transaction"
)]
fn authorize_on_connect(context: AuthContext<'_>) -> Authorization {
    match context.action {
        AuthAction::Pragma {
            pragma_name,
            pragma_value,
        } => match pragma_name.to_ascii_lowercase().as_str() {
            "journal_mode" | "synchronous" | "fullfsync" | "locking_mode" | "auto_vacuum"
            | "incremental_vacuum" | "wal_checkpoint" | "optimize" | "analysis_limit" | "max_page_count"
            | "count_changes" => Authorization::Ignore,
            "user_version" | "application_id" | "schema_version" if pragma_value.is_some() => {
                Authorization::Deny
            }
            _ => Authorization::Allow,
        },
        AuthAction::Select
        | AuthAction::Read { .. }
        | AuthAction::Function { .. }
        | AuthAction::Recursive => Authorization::Allow,
        _ => Authorization::Deny,
    }
}

const CACHED_STATEMENTS: usize = 128;
