//! The report `du`, and the search for the prefix that fills the space.

use std::sync::Arc;

use quorate_etcd_api::EtcdError;
use quorate_kv::{Caller, KeyRange, Reader, Sizes};
use serde_json::{Value, json};
use tonic::Status;

use super::notices::Notice;
use super::number;
use super::text::{base64, shown, size};
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::pages::verdict::unless_stuck;
use crate::translate;

/// The largest parts of a prefix, for a caller who may read all its keys.
pub(super) async fn report(node: &Arc<Node>, caller: &Caller, request: &Value) -> Result<Value, Status> {
    let prefix = super::bytes(request, "prefix")?;
    let limit =
        usize::try_from(number(request, "limit", 30)?).map_or(MAX_PARTS, |limit| limit.min(MAX_PARTS));
    let query = Query::MayWatch(caller.clone(), KeyRange::prefix(prefix.clone()));
    let answer = unless_stuck(node, node.read_local(query)).await?;
    answer!(answer, May).map_err(translate::refused)?;
    let mut report = walk(node, move |reader| {
        let mut sizes = reader.prefix_sizes(&prefix, limit);
        // A level with a single part says nothing.
        if let [only] = sizes.parts.as_slice()
            && only.is_prefix
            && only.sizes == sizes.total
        {
            sizes = reader.prefix_sizes(&only.name, limit);
        }
        let parts = sizes.parts.iter().map(|part| {
            // A longer name could make the answer as large as the keys are.
            let name = &part.name[..part.name.len().min(prefix.len() + MAX_NAME_BYTES)];
            let mut json = figures(part.sizes);
            json["name"] = shown(name).into();
            json["nameBase64"] = base64(name).into();
            json["isPrefix"] = (part.is_prefix || name.len() < part.name.len()).into();
            json
        });
        json!({
            "prefix": shown(&prefix),
            "revision": reader.revision().0,
            "total": figures(sizes.total),
            "parts": parts.collect::<Value>(),
            "others": figures(sizes.others),
        })
    })
    .await?;
    report["quotaBytes"] = node.quota_bytes().into();
    Ok(report)
}

/// Names the longest prefix that stands out by its size, and says how many of them are history.
pub(super) async fn notice(node: &Node) -> Option<Notice> {
    let (all, name, sizes) = walk(node, largest).await.ok()??;
    let percent = |part: usize, whole: usize| (part * 200 / whole.max(1)).div_ceil(2);
    let text = format!(
        "{} accounts for {}% of the stored data: {} of current data in {} {}, and {} of revision history",
        shown(&name),
        percent(sizes.bytes(), all.bytes()),
        size(sizes.live_bytes as u64),
        sizes.keys,
        if sizes.keys == 1 { "key" } else { "keys" },
        size(sizes.history_bytes as u64)
    );
    let advice = "Identify the client that writes these keys, and delete any keys that are no longer needed."
        .to_owned();
    Some(Notice {
        kind: "space",
        text,
        advice,
        prefix_base64: Some(base64(&name)),
        subject: shown(&name),
    })
}

/// The sizes of all keys, and the name and the sizes of the part to look at.
fn largest(reader: &Reader) -> Option<(Sizes, Vec<u8>, Sizes)> {
    let top = reader.prefix_sizes(b"", SEARCHED_PARTS);
    let mut part = top.parts.into_iter().next()?;
    for _ in 0..MAX_DEPTH {
        if !part.is_prefix {
            break;
        }
        let mut parts = reader.prefix_sizes(&part.name, SEARCHED_PARTS).parts.into_iter();
        let (inner, second) = (parts.next()?, parts.next().map_or(0, |part| part.sizes.bytes()));
        let (bytes, all) = (inner.sizes.bytes(), top.total.bytes());
        let stands_out = bytes > all / 2 || (bytes > all / 4 && bytes > 2 * second);
        // A beginning of numbered keys, such as `jobs/1`, tells less than their folder.
        let is_numbered = inner.is_prefix && inner.name.last().is_some_and(u8::is_ascii_digit);
        if !stands_out || is_numbered {
            break;
        }
        part = inner;
    }
    part.name.truncate(MAX_NAME_BYTES);
    Some((top.total, part.name, part.sizes))
}

/// Runs a walk through the index on a thread, after those that are waiting.
async fn walk<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&Reader) -> T + Send + 'static,
) -> Result<T, Status> {
    let turn = Arc::clone(&node.usage.walks).acquire_owned().await;
    let reader = unless_stuck(node, node.reader()).await?;
    let done = tokio::task::spawn_blocking(move || {
        // The turn goes along, because the walk goes on if the client gives up.
        let _turn = turn;
        work(&reader)
    });
    done.await.map_err(|_cancelled| EtcdError::Stopped.into())
}

fn figures(sizes: Sizes) -> Value {
    json!({
        "keys": sizes.keys,
        "versions": sizes.versions,
        "liveBytes": sizes.live_bytes,
        "historyBytes": sizes.history_bytes,
    })
}

const MAX_PARTS: usize = 1000;
const MAX_NAME_BYTES: usize = 512;
const SEARCHED_PARTS: usize = 30;
const MAX_DEPTH: usize = 5;

#[cfg(test)]
mod tests {
    use quorate_kv::{Command, Keyspace, Put};

    use super::*;

    /// The name that the notice gives if each of these folders has so many keys.
    fn named(folders: &[(&str, u32)]) -> String {
        let mut keyspace = Keyspace::new();
        for (folder, count) in folders {
            for n in 0..*count {
                let put = Put::new(format!("{folder}{n:05}"), "value");
                keyspace.apply(Command::Put(put)).result.unwrap();
            }
        }
        shown(&largest(&keyspace.reader()).unwrap().1)
    }

    #[test]
    fn the_prefix_that_stands_out_is_named() {
        assert_eq!(named(&[("/r/events/", 200), ("/r/pods/", 20)]), "/r/events/");
        assert_eq!(
            named(&[("/r/a/", 8), ("/r/b/", 3), ("/r/c/", 3), ("/r/d/", 3)]),
            "/r/a/"
        );
        assert_eq!(named(&[("/r/a/", 5), ("/r/b/", 5), ("/r/c/", 5)]), "/r/");
        assert!(largest(&Keyspace::new().reader()).is_none());
    }
}
