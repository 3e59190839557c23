//! The requests of clients: words in the manner of etcdctl, read into the types of the keyspace.

use bytes::Bytes;
use quorate_kv::{
    Command, Compare, DeleteRange, KeyRange, Limits, Op, Operand, Put, Range, Relation, Revision, Txn,
    WatchSpec, WatchStart,
};

use crate::command::{number, usage};
use crate::{Error, refuse};

pub(crate) struct Request {
    pub(crate) text: String,
    pub(crate) operation: Operation,
}

pub(crate) enum Operation {
    Write(Command),
    Read(Range),
    /// A serializable read: the node answers from what it has.
    LocalRead(Range),
    Watch(WatchSpec),
}

impl Request {
    pub(crate) fn parse(words: &[&str]) -> Result<Self, Error> {
        let operation = match words {
            ["txn", rest @ ..] => Operation::Write(Command::Txn(txn(rest)?)),
            ["compact", at] => Operation::Write(Command::Compact {
                revision: Revision(integer(at)?),
            }),
            ["watch", key, flags @ ..] => {
                let range = range("watch", key, flags)?;
                let start = range.at.map_or(WatchStart::Now, WatchStart::At);
                Operation::Watch(WatchSpec {
                    start,
                    ..WatchSpec::new(range.keys)
                })
            }
            _ => match op(words)? {
                Op::Range(range) if words[2..].contains(&SERIALIZABLE) => Operation::LocalRead(range),
                Op::Range(range) => Operation::Read(range),
                Op::Put(put) => Operation::Write(Command::Put(put)),
                Op::DeleteRange(delete) => Operation::Write(Command::DeleteRange(delete)),
                Op::Txn(txn) => Operation::Write(Command::Txn(txn)),
            },
        };
        if let Operation::Write(command) = &operation {
            command.check(&Limits::default()).map_err(Error::new)?;
        }
        Ok(Self {
            text: words.join(" "),
            operation,
        })
    }
}

fn op(words: &[&str]) -> Result<Op, Error> {
    Ok(match words {
        ["put", key, value] => Op::Put(Put::new(bytes(key), bytes(value))),
        ["get", key, flags @ ..] => Op::Range(range("get", key, flags)?),
        ["del", key, flags @ ..] => Op::DeleteRange(DeleteRange {
            keys: range("del", key, flags)?.keys,
            prev_kv: false,
        }),
        [verb, ..] => return Err(usage(verb)),
        [] => refuse!("expected a request, such as `put x 1`"),
    })
}

fn range(verb: &str, key: &str, flags: &[&str]) -> Result<Range, Error> {
    let mut range = Range::new(KeyRange::Single(bytes(key)));
    for flag in flags {
        match (verb, *flag, flag.strip_prefix("--rev=")) {
            (_, "--prefix", _) => range.keys = KeyRange::prefix(bytes(key)),
            ("get", SERIALIZABLE | "--consistency=l", _) => {}
            ("get" | "watch", _, Some(at)) => range.at = Some(Revision(integer(at)?)).filter(|at| at.0 > 0),
            _ => return Err(usage(verb)),
        }
    }
    Ok(range)
}

fn txn(words: &[&str]) -> Result<Txn, Error> {
    let (compares, branches) = split_at_word(words, "then").ok_or_else(|| usage("txn"))?;
    let (success, failure) = split_at_word(branches, "else").unwrap_or((branches, &[]));
    Ok(Txn {
        compares: list(compares, compare)?,
        success: list(success, op)?,
        failure: list(failure, op)?,
    })
}

fn split_at_word<'a>(words: &'a [&'a str], word: &str) -> Option<(&'a [&'a str], &'a [&'a str])> {
    let at = words.iter().position(|other| *other == word)?;
    Some((&words[..at], &words[at + 1..]))
}

fn list<T>(words: &[&str], item: fn(&[&str]) -> Result<T, Error>) -> Result<Vec<T>, Error> {
    if words.is_empty() {
        return Ok(Vec::new());
    }
    words.split(|word| *word == "and").map(item).collect()
}

fn compare(words: &[&str]) -> Result<Compare, Error> {
    let [subject, relation, operand] = words else {
        return Err(usage("txn"));
    };
    let parts = subject
        .strip_suffix(')')
        .and_then(|subject| subject.split_once('('));
    let (field, key) = parts.ok_or_else(|| usage("txn"))?;
    Ok(Compare {
        keys: KeyRange::Single(bytes(key.trim_matches('"'))),
        relation: match *relation {
            "=" => Relation::Equal,
            "!=" => Relation::NotEqual,
            "<" => Relation::Less,
            ">" => Relation::Greater,
            _ => refuse!("invalid comparison operator \"{relation}\"; use =, !=, < or >"),
        },
        operand: match field {
            "value" => Operand::Value(bytes(operand)),
            "version" => Operand::Version(integer(operand)?),
            "create" => Operand::Create(Revision(integer(operand)?)),
            "mod" => Operand::Mod(Revision(integer(operand)?)),
            _ => refuse!("invalid comparison target \"{field}\"; use value, version, create or mod"),
        },
    })
}

fn integer(word: &str) -> Result<i64, Error> {
    number(word, 0..=999_999_999).map(u64::cast_signed)
}

fn bytes(word: &str) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

const SERIALIZABLE: &str = "--consistency=s";
