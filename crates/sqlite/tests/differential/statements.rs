//! Generates statements from templates, in which `{one|other}` is a choice and `{name}` is a placeholder.

use quorate_sim::Random;

use super::command::Write;
use super::schemas;

pub(super) fn write(random: &mut Random) -> Write {
    let mut templates = vec!["{statement}"; random.range(1..=3)];
    if random.chance(15) {
        templates.insert(random.range(0..templates.len()), "SAVEPOINT s");
        templates.extend(["{ROLLBACK TO|RELEASE} s", "{statement}"]);
    }
    Write {
        statements: templates
            .iter()
            .map(|template| expand(random, template))
            .collect(),
        ignores_errors: random.chance(30),
    }
}

pub(super) fn select(random: &mut Random) -> String {
    expand(random, "{select}")
}

pub(super) fn expand(random: &mut Random, template: &str) -> String {
    let mut sql = template.to_owned();
    // The first closing brace ends a group that contains no other.
    while let Some(end) = sql.find('}') {
        let start = sql[..end].rfind('{').unwrap();
        let replacement = match &sql[start + 1..end] {
            "number" => random.below(30).to_string(),
            "digit" => random.below(5).to_string(),
            choice if choice.contains('|') => random.pick(&Vec::from_iter(choice.split('|'))).to_owned(),
            name => random
                .pick(schemas::alternatives(name).unwrap_or_else(|| alternatives(name)))
                .to_owned(),
        };
        sql.replace_range(start..=end, &replacement);
    }
    sql
}

fn alternatives(placeholder: &str) -> &'static [&'static str] {
    match placeholder {
        "statement" => &[
            "{change}",
            "{change}",
            "{change}",
            "{change}",
            "{virtual_change}",
            "{virtual_change}",
            "{schema_change}",
            "{{select}|{unusual}}",
        ],
        "change" => CHANGES,
        "virtual_change" => VIRTUAL_CHANGES,
        "select" => SELECTS,
        "unusual" => UNUSUAL,
        "table" => &["t0", "t1", "t2"],
        "fts" => &["plain", "contentless", "legacy"],
        "fts5" => &["plain", "contentless", "external"],
        "word" => &["red", "green", "blue", "RED"],
        "text" => &["'{word}{| {word}| {word} {word}}'"],
        "row" => &["({number}, {number}, {text})"],
        "value" => &["{number}", "{number}", "{number}", "{NULL|1.5|'text'|x'00ff'}"],
        "volatile" => &[
            "{CURRENT_TIMESTAMP|CURRENT_DATE|datetime('now')|julianday('now')}",
            "{random()|hex(randomblob({digit} + 6))}",
        ],
        "filter" => &[
            "id = {number}",
            "a > {number}",
            "b >= {text} AND a < {number}",
            "a % 7 = {digit}",
            "lower(b) = '{word}'",
        ],
        "or" => &["", "OR {resolution}"],
        "returning" => &["", "RETURNING {*|id, {volatile}}"],
        _ => panic!("unknown placeholder `{placeholder}`"),
    }
}

const CHANGES: &[&str] = &[
    "INSERT {or} INTO {table} (id, a, b) VALUES {row}{|, {row}, {row}} {returning}",
    "INSERT {or} INTO {table} (a, b, parent) VALUES ({value}, {text}, {NULL|{number}|last_insert_rowid()}) {returning}",
    "INSERT INTO {table} (id, a, b) VALUES {row} ON CONFLICT {|(id)} \
     DO {NOTHING|UPDATE SET a = excluded.a + 1, c = {volatile}} {returning}",
    "INSERT {or} INTO {table} (a, b) SELECT a + {digit}, b FROM {table} WHERE {filter} {||ORDER BY random()} LIMIT 2",
    "INSERT {or} INTO {table} (a, b, parent) SELECT {number}, b, id FROM t0 WHERE {filter} LIMIT 1",
    "INSERT INTO audit (what) SELECT l.id FROM {table} l JOIN {table} r ON l.a > r.a LIMIT 2",
    "UPDATE {or} {table} SET {a = {value}|a = a + 1|id = id + 1|b = {text}|c = {volatile}|parent = {number}} \
     WHERE {filter} {returning}",
    "DELETE FROM {{table} WHERE {filter} {returning}|{table} WHERE id = {number}|audit}",
];
const VIRTUAL_CHANGES: &[&str] = &[
    "INSERT {or} INTO {fts} (rowid, a, b) VALUES {row}{|, {row}}",
    "INSERT INTO {fts} (a, b) SELECT {text}, b FROM {table} LIMIT 2",
    "{DELETE FROM {fts}|UPDATE {fts} SET a = {text}, b = {text}} WHERE rowid % 5 = {digit}",
    "INSERT INTO {plain (plain)|external (external)|legacy (legacy)} VALUES ('{optimize|rebuild|integrity-check}')",
    "INSERT INTO {plain (plain|external (external}, rank) VALUES ('rank', 'bm25({number}, {number})')",
    "INSERT INTO audit (what) SELECT rank FROM {fts5}('{word}') ORDER BY rank LIMIT 1",
    "INSERT {or} INTO boxes VALUES ({NULL|{number}}, {digit}, {number}.5)",
    "{DELETE FROM boxes|UPDATE boxes SET high = high + 1} WHERE low = {digit}",
];
const SELECTS: &[&str] = &[
    "SELECT * FROM {{table}|{table}|v0} WHERE {filter} LIMIT 3",
    "SELECT b, count(*), group_concat(id) FROM {table} GROUP BY b",
    "SELECT rowid, rank FROM {fts5}('{word}') ORDER BY rank LIMIT 3",
    "SELECT snippet(legacy) FROM legacy WHERE legacy MATCH '{word}' LIMIT 3",
    "SELECT id FROM boxes WHERE high > {number} LIMIT 3",
];
const UNUSUAL: &[&str] = &[
    "{INSERT INTO|SELEC 1|SELECT missing FROM {table}|DELETE FROM missing|RELEASE s}",
    "SELECT {abs(-9223372036854775807 - 1)|json('[')|zeroblob(2000000000)|* FROM plain('AND')}",
    "SELECT changes(), last_insert_rowid(), {volatile}",
    "PRAGMA {defer_foreign_keys = ON|user_version|foreign_key_check({table})}",
];
