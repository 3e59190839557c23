//! Checks a finished write for anything that would make a later commit fail, or members diverge.

use rusqlite::{OptionalExtension, ffi};

use super::Writer;
use crate::error::{Rejection, sqlite_error};
use crate::scope::{ForeignKeys, Scope};
use crate::{full_text, mark, native};

impl Writer {
    /// Does the work of a commit that can fail because of data, while the write can still be undone.
    pub(super) fn validate(&self, scope: &mut Scope) -> rusqlite::Result<()> {
        if scope.reject_if_rolled_back() {
            return Ok(());
        }
        if self.may_have_virtual_tables(scope) {
            // A new savepoint makes full-text indexes write their buffered changes.
            scope.enter(|| self.db.prepare_cached("SAVEPOINT quorate_flush")?.execute([]))?;
        }
        if native::has_deferred_violations(&self.db) {
            return Err(sqlite_error(
                ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
                "FOREIGN KEY constraint failed",
            ));
        }
        if scope.foreign_keys == ForeignKeys::Suspended && self.foreign_keys == ForeignKeys::Enforced {
            scope.enter(|| self.check_all_foreign_keys())?;
        }
        if scope.needs_reset {
            let created = std::mem::take(&mut scope.created);
            scope.enter(|| self.validate_schema(&created))?;
        }
        Ok(())
    }

    /// Returns true if the write left a full-text table in a state that a savepoint cannot undo.
    pub(super) fn needs_full_rollback(&self, scope: &mut Scope) -> rusqlite::Result<bool> {
        if !self.may_have_virtual_tables(scope) {
            return Ok(false);
        }
        if scope.may_have_enabled_automerge
            && let Some(table) = full_text::table_with_automerge(&self.db)?
        {
            scope.reject(Rejection::Automerge(table));
            // FTS4 keeps the setting in memory, even after a rollback.
            scope.needs_reset = true;
            return Ok(true);
        }
        Ok(scope.may_have_tokenizer_error && full_text::has_tokenizer_error(&self.db)?)
    }

    fn may_have_virtual_tables(&self, scope: &Scope) -> bool {
        self.features.get().has_virtual_tables || scope.needs_reset
    }

    fn check_all_foreign_keys(&self) -> rusqlite::Result<()> {
        // The order of the pragma's rows depends on the connection, and the message must not.
        let sql = r#"SELECT min("table") FROM pragma_foreign_key_check"#;
        match self
            .db
            .query_row(sql, [], |row| row.get::<_, Option<String>>(0))?
        {
            Some(table) => Err(sqlite_error(
                ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
                format!("FOREIGN KEY constraint failed in table `{table}`"),
            )),
            None => Ok(()),
        }
    }

    fn validate_schema(&self, created: &[String]) -> rusqlite::Result<()> {
        let temporary = "SELECT name FROM temp.sqlite_schema";
        let temporary: Option<String> = self.db.query_row(temporary, [], |row| row.get(0)).optional()?;
        match temporary {
            Some(name) if name == "sqlite_sequence" => return Err(Rejection::TemporarySequence.into()),
            Some(name) => return Err(Rejection::TemporaryObject(name).into()),
            None => {}
        }
        // Such a foreign key would make writing the mark fail.
        let references = r#"SELECT 1 FROM sqlite_schema AS s, pragma_foreign_key_list(s.name)
                            WHERE "table" = ? COLLATE NOCASE"#;
        if self.db.prepare(references)?.exists([mark::TABLE])? {
            return Err(Rejection::ReservedName(mark::TABLE).into());
        }

        let mut definitions = self.db.prepare("SELECT sql FROM sqlite_schema WHERE name = ?")?;
        // In CREATE TABLE AS, SQLite numbers the first four duplicates of a column name, and then uses random numbers.
        let mut random_names = self.db.prepare(
            "SELECT 1 FROM pragma_table_info(?1) AS fourth, pragma_table_info(?1) AS later
             WHERE fourth.name GLOB '*:4' AND later.name GLOB '*:[0-9][0-9][0-9]*'",
        )?;
        for name in created {
            for sql in definitions.query_map([name], |row| row.get::<_, String>(0))? {
                self.check_definition(&sql?)?;
            }
            if random_names.exists([name])? {
                return Err(Rejection::RandomColumnNames(name.clone()).into());
            }
        }
        Ok(())
    }
}
