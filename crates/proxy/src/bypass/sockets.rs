//! Reads the TCP sockets of this network namespace from Linux's `/proc`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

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
    let mut sockets = parse_table(BufReader::new(File::open("/proc/net/tcp")?))?;
    match File::open("/proc/net/tcp6") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        file => sockets.extend(parse_table(BufReader::new(file?))?),
    }
    Ok(sockets)
}

/// Clients with short connections leave tens of thousands of sockets in `TIME_WAIT`, so the table is not held in memory.
fn parse_table(table: impl BufRead) -> io::Result<BTreeSet<Socket>> {
    let sockets = table.lines().map(|line| Ok(parse_socket(&line?)));
    sockets.filter_map(Result::transpose).collect()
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
    // Most lines are discarded because of their state, so the rest of a line is split only after that check.
    let mut columns = line.split_ascii_whitespace();
    let local = columns.nth(1)?;
    let remote = columns.next()?;
    let remote = match columns.next()? {
        LISTENING => None,
        ESTABLISHED => Some(parse_address(remote)?),
        _ => return None,
    };
    Some(Socket {
        local: parse_address(local)?,
        remote,
        user: columns.nth(3)?.parse().ok()?,
        inode: columns.nth(1)?.parse().ok()?,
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
    fn closed_connections_are_skipped() {
        let table =
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:094B 00000000:0000 0A 00000000:00000000 00:00000000 00000000   100        0 42 1
   1: 0100007F:9C40 0100007F:094B 06 00000000:00000000 03:00000001 00000000     0        0 0 3";
        let listener = Socket {
            local: "127.0.0.1:2379".parse().unwrap(),
            remote: None,
            user: 100,
            inode: 42,
        };
        assert_eq!(parse_table(table.as_bytes()).unwrap(), [listener].into());
    }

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
