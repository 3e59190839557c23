//! Reads the TCP sockets of this network namespace from Linux's `/proc`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::{fs, io};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Socket {
    pub(super) local: SocketAddr,
    /// Absent for a listener.
    pub(super) remote: Option<SocketAddr>,
    pub(super) user: u32,
    pub(super) inode: u64,
}

pub(super) struct Snapshot {
    /// The listeners and established connections.
    pub(super) sockets: Vec<Socket>,
    /// The inodes of this process's sockets.
    pub(super) own: BTreeSet<u64>,
    /// The same for each etcd process that this process is allowed to inspect.
    pub(super) etcd_processes: Vec<BTreeSet<u64>>,
}

pub(super) fn snapshot() -> io::Result<Snapshot> {
    // A socket that is in both tables was open while the descriptors were listed, so its owner cannot be missed.
    let before = table()?;
    let own = inodes(Path::new("/proc/self"))?;
    let etcd_processes = fs::read_dir("/proc")?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|process| fs::read(process.join("comm")).is_ok_and(|name| name.starts_with(b"etcd")))
        .filter_map(|process| inodes(&process).ok())
        .collect();
    let sockets = table()?.intersection(&before).copied().collect();
    Ok(Snapshot {
        sockets,
        own,
        etcd_processes,
    })
}

fn table() -> io::Result<BTreeSet<Socket>> {
    let ipv4 = fs::read_to_string("/proc/net/tcp")?;
    let ipv6 = match fs::read_to_string("/proc/net/tcp6") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        outcome => outcome?,
    };
    Ok(ipv4
        .lines()
        .chain(ipv6.lines())
        .filter_map(parse_socket)
        .collect())
}

fn inodes(process: &Path) -> io::Result<BTreeSet<u64>> {
    let inode = |entry: io::Result<fs::DirEntry>| {
        let target = fs::read_link(entry.ok()?.path()).ok()?;
        target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse::<u64>()
            .ok()
    };
    Ok(fs::read_dir(process.join("fd"))?.filter_map(inode).collect())
}

fn parse_socket(line: &str) -> Option<Socket> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, state, _, _, _, user, _, inode, ..] = columns[..] else {
        return None;
    };
    let remote = match state {
        LISTENING => None,
        ESTABLISHED => Some(parse_address(remote)?),
        _ => return None,
    };
    Some(Socket {
        local: parse_address(local)?,
        remote,
        user: user.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

/// The kernel prints each 32-bit word of an address in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..host.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(host.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

const ESTABLISHED: &str = "01";
const LISTENING: &str = "0A";

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_both_families_are_parsed() {
        for (text, address) in [
            ("0100007F:094B", "127.0.0.1:2379"),
            ("0000000000000000FFFF00000100007F:094B", "127.0.0.1:2379"),
            ("00000000000000000000000001000000:094B", "[::1]:2379"),
            ("0100:094B", "invalid"),
        ] {
            assert_eq!(parse_address(text), address.parse().ok());
        }
    }
}
