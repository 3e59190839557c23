//! Generates schemas. Names are fixed, so that independently generated statements usually refer to existing objects.

use quorate_sim::Random;
use rusqlite::Connection;

use super::command::Write;
use super::statements::expand;

pub(super) fn register_collation(db: &Connection) -> rusqlite::Result<()> {
    db.create_collation("reverse", |left, right| right.cmp(left))
}

/// Returns writes that create and fill the tables that do not exist yet, or were dropped.
pub(super) fn create_missing(random: &mut Random, is_missing: impl Fn(&str) -> bool) -> Vec<Write> {
    let mut writes = Vec::new();
    for (name, templates) in TABLES {
        if is_missing(name) {
            let statements = templates
                .iter()
                .map(|template| expand(random, template).replace('@', name));
            writes.push(Write {
                statements: statements.collect(),
                ignores_errors: true,
            });
        }
    }
    writes
}

/// Returns the alternatives for a placeholder. Repeating an alternative makes it more likely.
pub(super) fn alternatives(placeholder: &str) -> Option<&'static [&'static str]> {
    Some(match placeholder {
        "definition" => &[
            "(id INTEGER PRIMARY KEY {on_conflict} {|AUTOINCREMENT}, {columns}) {|STRICT}",
            "(id INTEGER PRIMARY KEY {on_conflict} DEFAULT (random() % 99), {columns}) WITHOUT ROWID{|, STRICT}",
            "(id INT UNIQUE {on_conflict}, {columns})",
        ],
        "columns" => &[
            "a INTEGER {|UNIQUE {on_conflict}|NOT NULL {on_conflict} DEFAULT 7|CHECK (a < 25)}, \
             b TEXT {collation}, c ANY DEFAULT ({volatile}), parent INTEGER {|{reference}|{reference}}\
             {|, g INTEGER AS (a * 2 + length(b)) {STORED|VIRTUAL}}{||, UNIQUE (a, b) {on_conflict}}",
        ],
        "resolution" => &["{ROLLBACK|ABORT|FAIL|IGNORE|REPLACE}"],
        "on_conflict" => &["", "ON CONFLICT {resolution}", "ON CONFLICT {resolution}"],
        "collation" => &["", "COLLATE {NOCASE|reverse}"],
        "reference" => {
            &["REFERENCES {t0|@} (id) ON DELETE {action} ON UPDATE {action} {|DEFERRABLE INITIALLY DEFERRED}"]
        }
        "action" => &["{CASCADE|CASCADE|SET NULL|SET DEFAULT|RESTRICT|NO ACTION}"],
        "index" => &["({a|a DESC, b|b {collation}|lower(b), a|a % 7, id|parent, a}) {||WHERE a > {number}}"],
        "event" => &["{BEFORE|AFTER} {INSERT|UPDATE|UPDATE OF a}"],
        "raise" => &["WHEN new.a % 9 = {digit} BEGIN SELECT RAISE({ROLLBACK|ABORT|FAIL}, 'raised'); END"],
        "trigger" => &[
            "WHEN new.a % 5 = {digit} BEGIN SELECT RAISE(IGNORE); END",
            "{raise}",
            "BEGIN INSERT INTO audit (what) VALUES (concat(new.a, {volatile})); END",
            "BEGIN UPDATE {table} SET c = {volatile} WHERE id = new.a; END",
            "WHEN new.a < 9 BEGIN INSERT INTO {fts} (a, b) VALUES (new.a, new.b); END",
        ],
        "schema_change" => &[
            "CREATE {||UNIQUE} INDEX i{digit} ON {table} {index}",
            "CREATE TRIGGER r{digit} {event} ON {table} {trigger}",
            "CREATE VIEW v{0|1} AS SELECT id, a, b FROM {table} WHERE {filter}",
            "CREATE TABLE spare AS SELECT a, {volatile} AS b FROM {table} LIMIT 3",
            "ALTER TABLE {table} ADD COLUMN {x|y} TEXT {|DEFAULT 'new'|NOT NULL|AS (upper(b))|CHECK (a < 20)}",
            "ALTER TABLE {table} {DROP COLUMN {x|y|g|id}|RENAME COLUMN {x|g} TO y}",
            "ALTER TABLE {t2|plain|boxes} RENAME TO spare",
            "DROP {INDEX i{digit}|TRIGGER r{digit}|VIEW v{0|1}}",
            "DROP TABLE {spare|spare|{table}|{fts}|boxes}",
            "ANALYZE {|{table}}",
            "ANALYZE",
            "{REINDEX {table}|DELETE FROM sqlite_stat1|UPDATE sqlite_sequence SET seq = seq + 5}",
            "PRAGMA {user_version|application_id} = {number}",
        ],
        _ => return None,
    })
}

/// `@` stands for the table's name.
const TABLES: [(&str, &[&str]); 9] = [
    ("audit", &["CREATE TABLE @ (what, at DEFAULT CURRENT_TIMESTAMP)"]),
    (
        "plain",
        &[
            "CREATE VIRTUAL TABLE @ USING fts5(a, b{|, prefix=2|, tokenize=porter|, detail=column})",
            RANK,
        ],
    ),
    (
        "contentless",
        &[
            "CREATE VIRTUAL TABLE @ USING fts5(a, b, content=''{|, contentless_delete=1})",
            RANK,
        ],
    ),
    ("legacy", &["CREATE VIRTUAL TABLE @ USING fts4(a, b)"]),
    (
        "boxes",
        &["CREATE VIRTUAL TABLE @ USING {rtree|rtree_i32}(id, low, high)"],
    ),
    ("t0", ORDINARY),
    ("t1", ORDINARY),
    ("t2", ORDINARY),
    ("external", EXTERNAL_CONTENT),
];
const ORDINARY: &[&str] = &[
    "CREATE TABLE @ {definition}",
    "INSERT OR IGNORE INTO @ (id, a, b) VALUES {row}, {row}, {row}, {row}, {row}, {row}, {row}, {row}",
    "CREATE INDEX @_first ON @ {index}",
    "CREATE INDEX @_second ON @ {index}",
    "CREATE TRIGGER @_trigger {event} ON @ {trigger}",
    "CREATE TRIGGER @_guard {event} ON @ {raise}",
];
/// Updates have no trigger, so the index becomes inconsistent with its content table. That must not stop a member.
const EXTERNAL_CONTENT: &[&str] = &[
    "CREATE VIRTUAL TABLE @ USING fts5(a, b, content=t1, content_rowid=id)",
    RANK,
    "INSERT INTO @ (@) VALUES ('rebuild')",
    "CREATE TRIGGER @_insert AFTER INSERT ON t1 BEGIN INSERT INTO @ (rowid, a, b) VALUES (new.id, new.a, new.b); END",
    "CREATE TRIGGER @_delete AFTER DELETE ON t1 BEGIN \
     INSERT INTO @ (@, rowid, a, b) VALUES ('delete', old.id, old.a, old.b); END",
];
const RANK: &str = "INSERT INTO @ (@, rank) VALUES ('rank', 'bm25({number}, {number})')";
