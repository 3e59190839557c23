//! `quorate dev`: a whole cluster in one process, to try things out.
//!
//! - Its nodes are real: each has its own log on disk, its own client endpoint, and they talk to
//!   each other over TCP. Only the process is shared, so that one Ctrl-C stops them all.
//! - Started again with the same directory and addresses, it finds its data.

use crate::settings_file::Settings;
use crate::{logging, start};
use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use comfy_table::{Table, presets};
use futures::future::select_all;
use quorate_operations::terminal::output;
use quorate_server::{DashboardMode, InitialCluster, Server, ServerConfig, StartError, Url};
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
Examples:
  quorate dev
  quorate dev --nodes 5 --data-dir /tmp/try --listen-client 127.0.0.1:4001

The first member serves clients on the --listen-client address. The second
member adds 20000 to that port, the third adds 30000, and so on. If a port
would exceed 65535, the client ports are spaced 10 apart instead. Each member's
peer port is its client port plus 1. If the client address is 0.0.0.0, the peer
ports are bound to the loopback interface only.

Data is kept in --data-dir until you delete it. To restart the cluster, use the
same --listen-client and --nodes values as for the first start.";

/// The arguments of `quorate dev`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// Number of cluster members, from 1 to 9
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Parent directory for the members' data directories
    #[arg(long, value_name = "DIR", default_value = "quorate-dev")]
    data_dir: PathBuf,
    /// Address on which the first member listens for client traffic. The ports of the other members are derived
    /// from this address
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:2379", value_parser = parse_address)]
    listen_client: SocketAddr,
    /// Allow data to be modified from the dashboard while authentication is disabled
    #[arg(long)]
    dashboard_edits: bool,
    /// Minimum severity of log messages
    #[arg(long, value_enum, default_value = "error")]
    log_level: logging::Level,
    /// Log format. Logs are written to standard error
    #[arg(long, value_enum, default_value = "console")]
    log_format: logging::Format,
}

/// Runs the cluster until a signal or a fatal error stops it.
///
/// # Errors
///
/// If the directory holds another cluster, a port is taken, or a node had to stop by itself.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    logging::start(options.log_level, options.log_format)?;
    let stop = start::stop_signal()?;
    let configs = configs(&options)?;
    let dashboard = match options.dashboard_edits {
        true => DashboardMode::Edit,
        false => DashboardMode::On,
    };
    let is_new = !options.data_dir.join(member(0)).exists();
    prepare(&configs, is_new)?;
    let servers = start_all(configs.clone(), dashboard).await?;
    let running = async {
        for server in &servers {
            server.ready().await;
        }
        print_instructions(&configs, &options)?;
        first_failure(&servers).await
    };
    let outcome = tokio::select! {
        outcome = running => outcome,
        () = stop => {
            output::print_with_timeout(|| drop(output::print("\nStopping the cluster.\n")));
            Ok(())
        }
    };
    stop_all(servers).await;
    outcome
}

/// Tries all ports, and then makes the directories of all nodes. So a taken port changes nothing, and a start that ends
/// between two nodes does not look like a smaller cluster.
fn prepare(configs: &[ServerConfig], is_new: bool) -> anyhow::Result<()> {
    let otherwise = if is_new {
        "choose a different address with --listen-client"
    } else {
        "create a new cluster with a different --listen-client and --data-dir"
    };
    for config in configs {
        for url in config.listen_client_urls.iter().chain(&config.listen_peer_urls) {
            if let Err(error) = url.resolve().and_then(TcpListener::bind) {
                let remedy = if error.kind() == ErrorKind::AddrInUse {
                    format!("stop the process that is using the port, or {otherwise}")
                } else {
                    otherwise.to_owned()
                };
                bail!(
                    "cannot start member {:?}: cannot listen on {url}: {error}; {remedy}",
                    config.name
                );
            }
        }
    }
    for config in configs {
        // If it cannot be made, the node says why when it starts.
        let _ = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&config.data_dir);
    }
    Ok(())
}

async fn start_all(configs: Vec<ServerConfig>, dashboard: DashboardMode) -> anyhow::Result<Vec<Server>> {
    let mut servers = Vec::new();
    for config in configs {
        let name = config.name.clone();
        match Server::start_with_dashboard(config.clone(), dashboard).await {
            Ok(server) => {
                settings(&config).record(&config.data_dir);
                servers.push(server);
            }
            Err(error) => {
                stop_all(servers).await;
                return Err(with_dev_flag(error)).with_context(|| format!("cannot start member {name:?}"));
            }
        }
    }
    Ok(servers)
}

/// The flags of `quorate start` that describe the same member.
fn settings(config: &ServerConfig) -> Settings {
    Settings::from_iter([
        ("name", config.name.clone()),
        ("listen-peer-urls", start::join(&config.listen_peer_urls)),
        ("listen-client-urls", start::join(&config.listen_client_urls)),
        (
            "advertise-client-urls",
            start::join(&config.advertise_client_urls),
        ),
        ("initial-cluster", config.initial_cluster.to_string()),
    ])
}

/// The error of a start, without the flags of `quorate start`.
fn with_dev_flag(error: StartError) -> anyhow::Error {
    if let StartError::Listen { url, source, .. } = error {
        return anyhow!("cannot listen on {url}: {source}; stop the process that is using the port");
    }
    error.into()
}

async fn stop_all(servers: Vec<Server>) {
    for server in servers {
        server.shutdown().await;
    }
}

/// Waits until a node stops by itself, which it does when it cannot go on without risking acknowledged
/// writes.
async fn first_failure(servers: &[Server]) -> anyhow::Result<()> {
    let failures = servers.iter().map(|server| Box::pin(server.failed()));
    let (reason, index, _) = select_all(failures).await;
    bail!("member {:?}: {reason}", member(index))
}

/// The configurations of all nodes, first to last.
fn configs(options: &Options) -> anyhow::Result<Vec<ServerConfig>> {
    check_size(&options.data_dir, options.nodes)?;
    let addresses = addresses(options.listen_client, options.nodes)?;
    let mut initial_cluster = InitialCluster::default();
    for (index, (_, peer)) in addresses.iter().enumerate() {
        initial_cluster.insert(member(index), Url::from_addr(*peer));
    }
    let config = |(index, (client, peer)): (usize, &(SocketAddr, SocketAddr))| ServerConfig {
        listen_client_urls: vec![Url::from_addr(*client)],
        advertise_client_urls: vec![Url::from_addr(loopback_if_unspecified(*client))],
        listen_peer_urls: vec![Url::from_addr(*peer)],
        initial_advertise_peer_urls: vec![Url::from_addr(*peer)],
        initial_cluster: initial_cluster.clone(),
        initial_cluster_token: "quorate-dev".to_string(),
        ..ServerConfig::new(member(index), options.data_dir.join(member(index)))
    };
    let configs: Vec<ServerConfig> = addresses.iter().enumerate().map(config).collect();
    configs.iter().try_for_each(check_owner)?;
    Ok(configs)
}

/// Fails if a node's directory belongs to a cluster with other addresses, and so another id.
fn check_owner(config: &ServerConfig) -> anyhow::Result<()> {
    let ours = config.check()?.cluster_id;
    // If the directory cannot be read, the node says so when it starts.
    let identity = fs::read_to_string(config.data_dir.join("IDENTITY")).unwrap_or_default();
    let id = identity.lines().find_map(|line| line.strip_prefix("cluster "));
    let found = id.and_then(|id| u64::from_str_radix(id.trim(), 16).ok());
    ensure!(
        found.is_none_or(|found| found == ours),
        "data directory {} belongs to a cluster with different addresses; use the original --listen-client \
         value or a different --data-dir",
        config.data_dir.display(),
    );
    Ok(())
}

/// The address, with loopback in the place of all interfaces.
fn loopback_if_unspecified(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
    };
    SocketAddr::new(ip, address.port())
}

fn member(index: usize) -> String {
    format!("node{}", index + 1)
}

/// Fails if the directory holds a cluster of another size.
fn check_size(data_dir: &Path, nodes: u16) -> anyhow::Result<()> {
    let found = (0..)
        .take_while(|index| data_dir.join(member(*index)).exists())
        .count();
    ensure!(
        found == 0 || found == usize::from(nodes),
        "data directory {} contains a {found}-member cluster; use --nodes {found} or a different --data-dir",
        data_dir.display(),
    );
    Ok(())
}

/// Parses an address to listen on. Port 0 is refused, since the other nodes' ports are counted from this one.
fn parse_address(text: &str) -> Result<SocketAddr, String> {
    let form = "must be a host and port, such as 127.0.0.1:2379";
    let url: Url = format!("http://{text}").parse().map_err(|_| form.to_string())?;
    if url.port() == 0 {
        return Err("the port cannot be 0 because the other ports are derived from it".to_string());
    }
    url.resolve()
        .map_err(|error| format!("cannot resolve the host name: {error}"))
}

/// The addresses of each node: one for clients, and one port above it one for peers.
fn addresses(first: SocketAddr, nodes: u16) -> anyhow::Result<Vec<(SocketAddr, SocketAddr)>> {
    let spread = |offset: fn(u16) -> u16| -> Option<Vec<_>> {
        (0..nodes).map(|index| pair(first, offset(index))).collect()
    };
    // These are the ports of etcd's own guides for a local cluster: 2379, 22379 and 32379.
    let wide = spread(|index| {
        if index == 0 {
            0
        } else {
            (index + 1).saturating_mul(10_000)
        }
    });
    let found = wide.or_else(|| spread(|index| index * 10));
    found.with_context(|| {
        format!(
            "the member ports derived from {first} would exceed 65535; use a lower port in --listen-client"
        )
    })
}

fn pair(first: SocketAddr, offset: u16) -> Option<(SocketAddr, SocketAddr)> {
    let client = first.port().checked_add(offset)?;
    let peer = client.checked_add(1)?;
    Some((
        SocketAddr::new(first.ip(), client),
        // Peers are not authenticated here, so only this machine may reach their ports.
        loopback_if_unspecified(SocketAddr::new(first.ip(), peer)),
    ))
}

/// Prints the addresses of the nodes, and commands to try.
fn print_instructions(configs: &[ServerConfig], options: &Options) -> anyhow::Result<()> {
    let data_dir = std::path::absolute(&options.data_dir).unwrap_or_else(|_| options.data_dir.clone());
    output::print(&format!(
        "\nQuorate {version} development cluster is ready ({nodes}).\n\n{members}\n\n\
         Data directory: {data}\n\n\
         Dashboard: http://{one}/dashboard/{edits}\n\n\
         Try these commands in another terminal:\n\n\
         \x20 {program} ctl put hello world --endpoints {one}\n\
         \x20 {program} ctl get hello --endpoints {one}\n\
         \x20 {program} status --endpoints {one}\n\
         \x20 curl http://{one}/health\n\n\
         Press Ctrl-C to stop the cluster. Data is preserved across restarts.\n",
        version = env!("CARGO_PKG_VERSION"),
        program = program(),
        edits = if options.dashboard_edits {
            ""
        } else {
            "  (editing requires authentication or --dashboard-edits)"
        },
        nodes = number(configs.len()),
        members = members(configs).trim_fmt(),
        data = data_dir.display(),
        one = configs.first().map(client_endpoint).unwrap_or_default(),
    ))
}

/// This program as it was called, since it may not be on the PATH. A path that needs quoting is left out.
fn program() -> String {
    let is_plain = |path: &String| path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let called = std::env::args_os()
        .next()
        .and_then(|path| path.into_string().ok());
    called.filter(is_plain).unwrap_or_else(|| "quorate".to_string())
}

fn number(nodes: usize) -> String {
    match nodes {
        1 => "1 member".to_string(),
        more => format!("{more} members"),
    }
}

fn members(configs: &[ServerConfig]) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(["NAME", "CLIENT ADDRESS", "PEER ADDRESS"]);
    for config in configs {
        let peer = first_authority(&config.listen_peer_urls);
        table.add_row([config.name.clone(), client_endpoint(config), peer]);
    }
    table
}

fn first_authority(urls: &[Url]) -> String {
    urls.first().map(Url::authority).unwrap_or_default()
}

fn client_endpoint(config: &ServerConfig) -> String {
    first_authority(&config.advertise_client_urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(first: &str, nodes: u16) -> Vec<u16> {
        let addresses = addresses(first.parse().unwrap(), nodes).unwrap();
        assert!(
            addresses
                .iter()
                .all(|(client, peer)| peer.port() == client.port() + 1)
        );
        addresses.iter().map(|(client, _)| client.port()).collect()
    }

    #[test]
    fn the_usual_ports_are_etcds() {
        assert_eq!(ports("127.0.0.1:2379", 3), [2379, 22379, 32379]);
        assert_eq!(ports("127.0.0.1:2379", 5), [2379, 22379, 32379, 42379, 52379]);
        assert_eq!(ports("127.0.0.1:4001", 1), [4001]);
    }

    #[test]
    fn a_high_port_leaves_less_room() {
        assert_eq!(ports("127.0.0.1:45000", 3), [45000, 45010, 45020]);
        assert_eq!(
            ports("127.0.0.1:2379", 7),
            [2379, 2389, 2399, 2409, 2419, 2429, 2439]
        );
        assert!(addresses("127.0.0.1:65535".parse().unwrap(), 1).is_err());
        assert!(parse_address("127.0.0.1:0").is_err() && parse_address("2379").is_err());
    }

    #[test]
    fn names_are_resolved_and_a_port_of_zero_is_explained() {
        let found = parse_address("localhost:4300").unwrap();
        assert!(found.ip().is_loopback() && found.port() == 4300, "{found}");
        let error = parse_address("127.0.0.1:0").unwrap_err();
        assert!(error.contains("cannot be 0"), "{error}");
    }

    #[test]
    fn peers_are_on_loopback_when_clients_are_everywhere() {
        for (first, loopback) in [("0.0.0.0:2379", "127.0.0.1:2380"), ("[::]:2379", "[::1]:2380")] {
            let addresses = addresses(first.parse().unwrap(), 1).unwrap();
            assert_eq!(addresses, [(first.parse().unwrap(), loopback.parse().unwrap())]);
        }
    }

    #[test]
    fn one_node_is_one() {
        assert_eq!([number(1), number(3)], ["1 member", "3 members"]);
    }

    #[test]
    fn a_directory_keeps_its_number_of_nodes() {
        let dir = tempfile::tempdir().unwrap();
        check_size(dir.path(), 3).unwrap();
        std::fs::create_dir(dir.path().join("node1")).unwrap();
        std::fs::create_dir(dir.path().join("node2")).unwrap();
        check_size(dir.path(), 2).unwrap();
        let error = check_size(dir.path(), 3).unwrap_err().to_string();
        assert!(error.contains("--nodes 2"), "{error}");
    }
}
