//! The networks that clusters run in: loopback, or namespaces whose packets can be dropped.

use crate::run;
use anyhow::Context;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// The network that the nodes of a cluster run in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// On this machine's loopback network, each with an address of its own.
    Loopback,
    /// Like [`Network::Loopback`], from this address on.
    LoopbackAt(Ipv4Addr),
    /// Each in a network namespace of its own, joined by a bridge. It needs [`enter_sandbox`].
    Namespaces,
}

/// The packets of a node that are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// All between the node and its peers; its clients still reach it.
    Peers,
    /// All that come from its peers. Its own packets still reach them.
    FromPeers,
    /// All.
    Link,
}

impl Network {
    /// Makes the network, and returns the address of the first node.
    pub(crate) fn make(self) -> anyhow::Result<u32> {
        match self {
            Network::Loopback => Ok(loopback_network()),
            Network::LoopbackAt(first) => Ok(first.to_bits()),
            Network::Namespaces => {
                make_bridge()?;
                Ok(Ipv4Addr::new(169, 254, 77, 1).to_bits())
            }
        }
    }
}

/// Starts this program again in new network, mount and process namespaces, and returns only there. The kernel removes
/// them, with everything in them, when the program ends.
///
/// # Errors
///
/// Without root, iproute2 or util-linux.
pub fn enter_sandbox() -> anyhow::Result<()> {
    const INSIDE: &str = "QUORATE_SANDBOX";
    if std::env::var_os(INSIDE).is_none() {
        let error = Command::new("unshare")
            .args("--net --mount --pid --fork --kill-child --mount-proc --".split(' '))
            .arg(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .env(INSIDE, "1")
            // Nothing is built in there.
            .env_remove("CARGO")
            .exec();
        return Err(error).context("cannot run unshare, of util-linux");
    }
    // The names of network namespaces are files; ours must not be seen outside.
    std::fs::create_dir_all("/run/netns")?;
    run(Command::new("mount").args(["-t", "tmpfs", "tmpfs", "/run/netns"]))?;
    ip("link set lo up")
}

/// The first address of a network on loopback that no other cluster uses: drawn from the id of our
/// process, and new at each call. All of 127.0.0.0/8 is loopback on Linux, so that every node has
/// the usual ports, which no other program is given by chance.
pub fn loopback_network() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // 1,008 processes with 1,638 networks each.
    let process = std::process::id() % 0x3f0 + 1;
    let cluster = NEXT.fetch_add(10, Ordering::Relaxed) % 0x3ff0;
    Ipv4Addr::new(127, 0, 0, 1).to_bits() + (process << 14) + cluster
}

fn make_bridge() -> anyhow::Result<()> {
    ip("link add quorate type bridge")?;
    // An address of the link itself: nothing routes it, so that no packet can leave the sandbox.
    ip("addr add 169.254.77.254/24 dev quorate")?;
    ip("link set quorate up")
}

/// Gives a node a namespace of its own, on the bridge.
pub(crate) fn plug_in(name: &str, address: Ipv4Addr) -> anyhow::Result<()> {
    ip(&format!("netns add {name}"))?;
    ip(&format!("link add {name} type veth peer name eth0 netns {name}"))?;
    ip(&format!("link set {name} master quorate up"))?;
    ip(&format!("-n {name} addr add {address}/24 dev eth0"))?;
    ip(&format!("-n {name} link set eth0 up"))?;
    ip(&format!("-n {name} link set lo up"))
}

fn ip(words: &str) -> anyhow::Result<()> {
    run(Command::new("ip").args(words.split(' '))).map(|_| ())
}
