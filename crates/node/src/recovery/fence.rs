//! The file `FENCE`, which records a member's part in an unfinished recovery.
//!
//! The file belongs to the process and not to a node, so it stays in place when data is set aside.
//!
//! ```text
//! quorate fence
//! format 2                          (1 if there is no request)
//! attempt 2 5f0c1d2e3a4b5c6d
//! inherited                         (optional)
//! builder 2 5f0c1d2e3a4b5c6d a      (any number)
//! request 2 5f0c1d2e3a4b5c6d WORDS  (any number; tabs separate the words)
//! rejoin 88969dbf9c292978           (optional)
//! retired 00000000000000a1          (optional, after `rejoin`)
//! peer 10.0.0.1:2380                (any number, after `rejoin`)
//! crc32c 1a2b3c4d                   (of all lines above)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::NodeId;

use crate::codec::frame::ClusterId;
use crate::storage::ancestry::Attempt;
use crate::storage::metadata::{Corruption, MetadataFile, sealed};

/// A member's promise not to run its old node until a recovery has decided what happens to its data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fence {
    /// The only attempt whose instructions the member follows.
    pub attempt: Attempt,
    /// True if that attempt has taken the fence over from an earlier one.
    pub is_inherited: bool,
    /// The members that may have built a new cluster, in this attempt or in an earlier unfinished one.
    pub builders: BTreeSet<(Attempt, String)>,
    /// The [request](super::Survey::request) of each attempt that was not canceled.
    pub requests: BTreeMap<Attempt, Vec<String>>,
    /// Set once the member has been told which cluster to join.
    pub rejoin: Option<Rejoin>,
}

/// A member's permission to leave its data behind.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejoin {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The member ID that was given up.
    pub retired: Option<NodeId>,
    /// The addresses at which the cluster's members may be running.
    pub peers: BTreeSet<String>,
}

impl Fence {
    /// The name of the file.
    pub const FILE: &str = "FENCE";
    pub(crate) const METADATA: MetadataFile<Self> = MetadataFile {
        name: Self::FILE,
        title: "quorate fence",
        format: 2,
        max_bytes: 1 << 20,
        parse: |file| Self::parse(file.text).ok_or(Corruption::MalformedLine),
    };

    pub(super) fn new(attempt: Attempt) -> Self {
        Self {
            attempt,
            is_inherited: false,
            builders: BTreeSet::new(),
            requests: BTreeMap::new(),
            rejoin: None,
        }
    }

    pub(super) fn expects_build_of(&self, attempt: Attempt) -> bool {
        self.builders.iter().any(|(other, _)| *other == attempt)
    }

    /// Records the request of the attempt that holds the fence. An empty one matters only if it overrides another.
    pub(super) fn record_request(&mut self, request: &[String]) {
        if !request.is_empty() || !self.requests.is_empty() {
            let words = request.iter().filter(|word| !word.is_empty());
            let printable = words.map(|word| word.replace(char::is_control, " "));
            self.requests.insert(self.attempt, printable.collect());
        }
    }

    /// The text in format 1. The encoding of a report has a field for each format.
    pub(super) fn format_without_requests(&self) -> String {
        let mut fence = self.clone();
        fence.requests.clear();
        fence.format()
    }

    /// The text of the file, which is also the encoding in peer messages.
    pub(super) fn format(&self) -> String {
        let mut lines = vec![format!("attempt {}\n", self.attempt)];
        if self.is_inherited {
            lines.push("inherited\n".to_owned());
        }
        for (attempt, name) in &self.builders {
            lines.push(format!("builder {attempt} {name}\n"));
        }
        for (attempt, words) in &self.requests {
            lines.push(format!("request {attempt} {}\n", words.join("\t")));
        }
        if let Some(rejoin) = &self.rejoin {
            lines.push(format!("rejoin {}\n", rejoin.cluster));
            lines.extend(rejoin.retired.map(|node| format!("retired {:016x}\n", node.0)));
            lines.extend(rejoin.peers.iter().map(|address| format!("peer {address}\n")));
        }
        let version = if self.requests.is_empty() { 1 } else { 2 };
        sealed(format!(
            "{}\nformat {version}\n{}",
            Self::METADATA.title,
            lines.concat()
        ))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let hex = |digits| u64::from_str_radix(digits, 16).ok();
        let mut lines = text.lines().skip(2);
        let (number, nonce) = lines.next()?.strip_prefix("attempt ")?.split_once(' ')?;
        let mut fence = Self::new(Attempt::parse(number, nonce)?);
        for line in lines {
            match Vec::from_iter(line.splitn(4, ' '))[..] {
                ["inherited"] => fence.is_inherited = true,
                ["builder", number, nonce, name] => {
                    fence
                        .builders
                        .insert((Attempt::parse(number, nonce)?, name.to_owned()));
                }
                ["request", number, nonce, words] => {
                    let words = words.split_terminator(char::is_control).map(str::to_owned);
                    fence
                        .requests
                        .insert(Attempt::parse(number, nonce)?, words.collect());
                }
                ["rejoin", cluster] => {
                    let cluster = ClusterId(hex(cluster)?);
                    fence.rejoin = Some(Rejoin {
                        cluster,
                        retired: None,
                        peers: BTreeSet::new(),
                    });
                }
                ["retired", node] => fence.rejoin.as_mut()?.retired = Some(NodeId(hex(node)?)),
                ["peer", address] => {
                    fence.rejoin.as_mut()?.peers.insert(address.to_owned());
                }
                _ => {}
            }
        }
        // This verifies the frame, and rejects unknown lines.
        (fence.format() == text).then_some(fence)
    }
}
