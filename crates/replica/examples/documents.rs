//! Replicates a document store that can grow larger than memory across three nodes in one process. The
//! `LargeStateMachine` keeps document names in memory and document contents on disk.
//!
//! Usage: `cargo run --release -p quorate --features zstd --example documents [DIR] [COUNT]`
//!
//! The example writes `COUNT` documents (default: 1,000) to `DIR` (default: `./quorate-documents`).
#![allow(clippy::print_stdout)]
use std::collections::BTreeMap;
use std::io;

use quorate::{Config, LargeStateMachine, Stored, Values};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Documents(BTreeMap<String, Stored<String>>);

impl LargeStateMachine for Documents {
    /// A name with its new text, or with `None` to delete the document.
    type Command = (String, Option<String>);
    /// The number of documents.
    type Response = usize;
    type Query = String;
    type Answer = io::Result<Option<String>>;

    fn apply(&mut self, (name, text): Self::Command, values: &mut Values) -> io::Result<usize> {
        let replaced = match text {
            Some(text) => self.0.insert(name, values.insert(&text)?),
            None => self.0.remove(&name),
        };
        if let Some(replaced) = replaced {
            values.remove(replaced)?;
        }
        Ok(self.0.len())
    }

    fn query(&self, name: String, values: &Values) -> Self::Answer {
        self.0.get(&name).map(|text| values.get(text)).transpose()
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::args().nth(1).unwrap_or("quorate-documents".into());
    let count: u32 = std::env::args().nth(2).map_or(Ok(1000), |count| count.parse())?;
    let peers = [1, 2, 3].map(|id| (id, format!("127.0.0.1:712{id}")));
    let start = |id| {
        let config = Config::new(id).peers(peers.clone());
        config
            .data_dir(format!("{dir}/{id}"))
            .machine(Documents::default())
            .start()
    };
    let nodes = [start(1)?, start(2)?, start(3)?];
    for number in 1..=count {
        let text = format!("This is a line of report {number}.\n").repeat(10_000);
        let stored = nodes[0].propose((format!("report-{number}"), Some(text))).await?;
        if number % 250 == 0 {
            println!("stored {stored} documents");
        }
    }
    for node in &nodes {
        let text = node.read("report-1".into()).await??.unwrap_or_default();
        println!("{} read document report-1 ({} bytes)", node.node(), text.len());
    }
    Ok(())
}
