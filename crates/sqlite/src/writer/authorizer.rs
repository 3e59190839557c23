//! Decides which statements a command may prepare.
//!
//! SQLite does not call the authorizer again for a cached statement, and members have different caches. A verdict must
//! therefore depend only on the statement, or else set `needs_reset`, which empties the cache after the write.

use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};

use crate::error::Rejection;
use crate::mark;
use crate::schema::is_inspection_pragma;
use crate::scope::{ForeignKeys, Scope};

/// Allows everything outside a scope, where only this crate's own statements run.
pub(super) fn authorize(context: AuthContext<'_>) -> Authorization {
    let verdict = Scope::current(|scope| {
        if scope.reject_if_rolled_back() {
            return Authorization::Deny;
        }
        if is_application_reading_root_page(context.action, scope) {
            // The column reads as NULL. Rejecting it would also reject `SELECT * FROM sqlite_schema`.
            return Authorization::Ignore;
        }
        check(context, scope).unwrap_or_else(|rejection| {
            scope.reject(rejection);
            Authorization::Deny
        })
    });
    verdict.unwrap_or(Authorization::Allow)
}

/// Root page numbers describe the file layout, which differs between members.
///
/// SQLite itself must see them when it drops a table or an index. It then prepares `UPDATE sqlite_master SET rootpage =
/// ... WHERE rootpage = ...`, so its read directly follows an update of that column, which the application cannot
/// prepare. The authorizer is not called while SQLite loads the schema.
fn is_application_reading_root_page(action: AuthAction<'_>, scope: &mut Scope) -> bool {
    let follows_update = scope.is_updating_root_page;
    scope.is_updating_root_page = matches!(
        action,
        AuthAction::Update { table_name, column_name } if is_root_page(table_name, column_name)
    );
    let is_read = matches!(
        action,
        AuthAction::Read { table_name, column_name } if is_root_page(table_name, column_name)
    );
    is_read && !follows_update
}

fn is_root_page(table: &str, column: &str) -> bool {
    column == "rootpage" && matches!(table, "sqlite_master" | "sqlite_temp_master")
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "all other actions change the schema"
)]
fn check(context: AuthContext<'_>, scope: &mut Scope) -> Result<Authorization, Rejection> {
    match context.action {
        AuthAction::Select | AuthAction::Function { .. } | AuthAction::Recursive => {}
        AuthAction::Transaction {
            operation: TransactionOperation::Rollback,
        } => return Err(Rejection::Rollback),
        // Existing migration scripts contain BEGIN and COMMIT. The write already makes them atomic.
        AuthAction::Transaction { .. } => return Ok(Authorization::Ignore),
        // rusqlite reports an ATTACH as unknown if its file name is an expression.
        AuthAction::Attach { .. }
        | AuthAction::Unknown {
            code: rusqlite::ffi::SQLITE_ATTACH,
            ..
        } => return Err(Rejection::Attach),
        AuthAction::Savepoint { savepoint_name, .. } => check_name(savepoint_name)?,
        AuthAction::Pragma {
            pragma_name,
            pragma_value,
        } => {
            let name = pragma_name.to_ascii_lowercase();
            // FTS5 runs `PRAGMA 'main'.data_version` to notice other writers. There are none, so it needs no result.
            if name == "data_version" && context.database_name.is_some() {
                return Ok(Authorization::Ignore);
            }
            check_pragma(name, pragma_value, scope)?;
        }
        AuthAction::Read { table_name, .. } => check_name(table_name)?,
        AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name } => {
            check_name(table_name)?;
            scope.needs_reset |= table_name.starts_with("sqlite_stat");
        }
        // Whether the mark exists yet can differ between members.
        AuthAction::Analyze {
            table_name: mark::TABLE,
        } => return Ok(Authorization::Ignore),
        action => {
            scope.needs_reset = true;
            scope.needs_cache_flush = true;
            check_schema_change(action, scope)?;
        }
    }
    Ok(Authorization::Allow)
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "the other changes cannot involve a reserved name"
)]
fn check_schema_change(action: AuthAction<'_>, scope: &mut Scope) -> Result<(), Rejection> {
    match action {
        AuthAction::CreateTable { table_name } => {
            scope.created.push(table_name.to_owned());
            check_name(table_name)
        }
        AuthAction::CreateTrigger {
            trigger_name,
            table_name,
        } => {
            scope.created.push(trigger_name.to_owned());
            check_name(table_name)
        }
        AuthAction::CreateIndex { table_name, .. }
        | AuthAction::AlterTable { table_name, .. }
        | AuthAction::DropTable { table_name } => check_name(table_name),
        AuthAction::CreateVtable { module_name, .. } => check_name(module_name),
        _ => Ok(()),
    }
}

/// Checks the name of a table, a virtual table module or a savepoint.
fn check_name(name: &str) -> Result<(), Rejection> {
    for reserved in [mark::TABLE, super::savepoint::NAME] {
        if name.eq_ignore_ascii_case(reserved) {
            return Err(Rejection::ReservedName(reserved));
        }
    }
    if name.eq_ignore_ascii_case("dbstat") {
        return Err(Rejection::FileLayout);
    }
    Ok(())
}

fn check_pragma(name: String, value: Option<&str>, scope: &mut Scope) -> Result<(), Rejection> {
    match (name.as_str(), value) {
        // These are stored in the database header, and so are replicated.
        ("user_version" | "application_id", _) | ("page_size" | "encoding", None) => Ok(()),
        ("defer_foreign_keys", _) | ("foreign_keys", None) => {
            scope.needs_reset = true;
            Ok(())
        }
        // SQLite would silently ignore this. A following DROP TABLE would then cascade, and delete rows.
        ("foreign_keys", Some(value)) => {
            scope.needs_reset = true;
            let is_on = ["1", "on", "true", "yes"]
                .iter()
                .any(|on| value.eq_ignore_ascii_case(on));
            let is_satisfied = match scope.foreign_keys {
                ForeignKeys::Enforced => is_on,
                ForeignKeys::Disabled => !is_on,
                ForeignKeys::Suspended => true,
            };
            if is_satisfied {
                Ok(())
            } else {
                Err(Rejection::ForeignKeysPragma)
            }
        }
        _ if is_inspection_pragma(&name) => Ok(()),
        _ => Err(Rejection::Pragma(name)),
    }
}
