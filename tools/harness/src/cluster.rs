//! A cluster of `quorate start` processes: started, killed, cut off, healed, cleaned up.

use super::client::{Client, Consistency};
use super::limits::Group;
use super::network::plug_in;
use super::process::Process;
use crate::{eventually, run};
use anyhow::{Context, ensure};
use rustix::process::Signal;
use std::future::ready;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

pub use super::limits::Limits;
pub use super::network::{Cut, Network, loopback_network};

/// A cluster; its processes and its directory go when this is dropped.
pub struct Cluster {
    binary: PathBuf,
    network: Network,
    flags: Vec<String>,
    limits: Option<Limits>,
    nodes: Vec<Node>,
    // After the nodes, which write into it until they are killed.
    dir: TempDir,
    /// The number of nodes at the start, and the address of the first.
    first: (usize, u32),
}

/// One node, running or not.
struct Node {
    name: String,
    address: Ipv4Addr,
    process: Option<Process>,
    // After the process, because only an empty group can be removed.
    group: Option<Group>,
    client: Client,
}

impl Cluster {
    /// Starts `size` nodes of the program `binary`, each with `flags` added to what it needs.
    ///
    /// # Errors
    ///
    /// If the network cannot be made or a process cannot be run.
    pub fn start(binary: &Path, size: u8, network: Network, flags: &[&str]) -> anyhow::Result<Self> {
        Self::launch(binary, size, network, flags, None)
    }

    /// Like [`Cluster::start`], on loopback, with limits for each node.
    ///
    /// # Errors
    ///
    /// If a process cannot be run.
    pub fn start_within(binary: &Path, size: u8, limits: Limits) -> anyhow::Result<Self> {
        Self::launch(binary, size, Network::Loopback, &[], Some(limits))
    }

    fn launch(
        binary: &Path,
        size: u8,
        network: Network,
        flags: &[&str],
        limits: Option<Limits>,
    ) -> anyhow::Result<Self> {
        let mut cluster = Self {
            binary: binary.to_path_buf(),
            network,
            flags: flags.iter().map(ToString::to_string).collect(),
            limits,
            nodes: Vec::new(),
            dir: tempfile::tempdir()?,
            first: (usize::from(size), network.make()?),
        };
        (0..size).try_for_each(|_| cluster.add_node().map(drop))?;
        for node in 0..cluster.size() {
            cluster.restart(node)?;
        }
        Ok(cluster)
    }

    /// Gives one more node an address in the network, and returns its index. It is not a member, and does not
    /// run.
    ///
    /// # Errors
    ///
    /// If the network cannot be made.
    pub fn add_node(&mut self) -> anyhow::Result<usize> {
        let index = self.nodes.len();
        let name = format!("n{}", index + 1);
        let address = Ipv4Addr::from_bits(self.first.1 + u32::try_from(index)?);
        if self.network == Network::Namespaces {
            plug_in(&name, address)?;
        }
        let group = self.limits.and_then(|limits| {
            Group::create(&address.to_string(), limits.memory_at_start)
                .inspect_err(|error| eprintln!("{name} is only told its limit of memory: {error:#}"))
                .ok()
        });
        let endpoint = SocketAddr::new(address.into(), CLIENT_PORT);
        let client = match self.network {
            Network::Loopback | Network::LoopbackAt(_) => Client::new(endpoint)?,
            Network::Namespaces => Client::on_lossy_network(endpoint)?,
        };
        self.nodes.push(Node {
            name,
            address,
            process: None,
            group,
            client,
        });
        Ok(index)
    }

    /// Lowers the limit of each control group to [`Limits::memory`].
    ///
    /// # Errors
    ///
    /// If the cluster has no limits, or the kernel refuses.
    pub fn lower_memory(&self) -> anyhow::Result<()> {
        let limits = self.limits.context("the cluster has no limits")?;
        let mut groups = self.nodes.iter().flat_map(|node| &node.group);
        Ok(groups.try_for_each(|group| group.set_memory(limits.memory))?)
    }

    /// The number after `field` in a file below `/proc/PID` of `node`, such as `VmRSS:` in `status`.
    ///
    /// # Errors
    ///
    /// If the node does not run, or there is no such number.
    pub fn proc_number(&self, node: usize, file: &str, field: &str) -> anyhow::Result<u64> {
        let path = format!("/proc/{}/{file}", self.process_id(node)?);
        let text = std::fs::read_to_string(&path)?;
        let number = text.split_whitespace().skip_while(|word| *word != field).nth(1);
        Ok(number
            .with_context(|| format!("{path} has no {field}"))?
            .parse()?)
    }

    /// The program that the nodes run.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// The name of a node.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// The URL at which the other members reach a node.
    pub fn peer_url(&self, node: usize) -> String {
        self.nodes[node].peer_url()
    }

    /// The number of nodes.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes other than `node`.
    pub fn others(&self, node: usize) -> Vec<usize> {
        (0..self.size()).filter(|other| *other != node).collect()
    }

    /// A client of `node`.
    pub fn client(&self, node: usize) -> Client {
        self.nodes[node].client.clone()
    }

    /// Clients of all nodes.
    pub fn clients(&self) -> Vec<Client> {
        self.nodes.iter().map(|node| node.client.clone()).collect()
    }

    pub(crate) fn clients_of(&self, nodes: &[usize]) -> Vec<Client> {
        nodes.iter().map(|node| self.client(*node)).collect()
    }

    /// The address at which `node` serves clients.
    pub fn endpoint(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[node].address.into(), CLIENT_PORT)
    }

    /// The process id of `node`.
    ///
    /// # Errors
    ///
    /// If it does not run.
    pub fn process_id(&self, node: usize) -> anyhow::Result<u32> {
        let process = self.nodes[node].process.as_ref();
        Ok(process.context("the node does not run")?.id())
    }

    /// The data directory of `node`.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(&self.nodes[node].name)
    }

    /// All files in the data directory of `node` at this moment.
    pub fn files(&self, node: usize) -> Vec<PathBuf> {
        let (mut files, mut left) = (Vec::new(), vec![self.data_dir(node)]);
        while let Some(path) = left.pop() {
            match path.read_dir() {
                Ok(entries) => left.extend(entries.flatten().map(|entry| entry.path())),
                Err(_) => files.push(path),
            }
        }
        files
    }

    /// Ends the node with `kill -9`.
    ///
    /// # Errors
    ///
    /// If it does not run, or ended by itself.
    pub fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        let process = self.nodes[node].process.take().context("the node does not run")?;
        process.kill()
    }

    /// Lets the node stand still until [`Cluster::thaw`]. Its connections stay open.
    ///
    /// # Errors
    ///
    /// If it does not run.
    pub fn freeze(&self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::STOP)
    }

    /// Lets the node go on.
    ///
    /// # Errors
    ///
    /// If it does not run.
    pub fn thaw(&self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::CONT)
    }

    fn signal(&self, node: usize, signal: Signal) -> anyhow::Result<()> {
        let process = self.nodes[node].process.as_ref();
        process.context("the node does not run")?.signal(signal)
    }

    /// Stops the node as an operator does.
    ///
    /// # Errors
    ///
    /// If it does not end, or not with success.
    pub fn terminate(&mut self, node: usize) -> anyhow::Result<()> {
        let process = self.nodes[node].process.take().context("the node does not run")?;
        let status = process.terminate()?;
        ensure!(
            status.success(),
            "a node that was asked to stop ended with {status}"
        );
        Ok(())
    }

    /// Starts a node that does not run.
    ///
    /// # Errors
    ///
    /// If the process cannot be run.
    pub fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        self.restart_with(node, &[])
    }

    /// Starts a node that does not run, with flags that win over the cluster's.
    ///
    /// # Errors
    ///
    /// If the process cannot be run.
    pub fn restart_with(&mut self, node: usize, flags: &[&str]) -> anyhow::Result<()> {
        let mut words = self.command(node);
        words.extend(flags.iter().map(ToString::to_string));
        self.spawn(node, &words)
    }

    /// Fails if a node that should run has ended by itself.
    ///
    /// # Errors
    ///
    /// With what it printed last.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process {
                process.check_running().context(node.name.clone())?;
            }
        }
        Ok(())
    }

    /// Starts a node that does not run by a line for a shell, in which the program is called `quorate`.
    ///
    /// # Errors
    ///
    /// If the shell cannot be run.
    pub fn restart_by(&mut self, node: usize, line: &str) -> anyhow::Result<()> {
        let program = format!("quorate() {{ exec {} \"$@\"; }}; {line}", self.binary.display());
        self.spawn(node, &["sh".to_string(), "-c".to_string(), program])
    }

    fn spawn(&mut self, node: usize, words: &[String]) -> anyhow::Result<()> {
        self.nodes[node].process = Some(Process::spawn(words, &self.log_file(node))?);
        Ok(())
    }

    fn log_file(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("{}.log", self.nodes[node].name))
    }

    /// Restarts each node behind a relay, which listens at the node's address for peers until the runtime ends. `carry`
    /// gets each connection of a peer, and one to the node.
    ///
    /// # Errors
    ///
    /// If a node does not run, or its address is taken.
    pub async fn interpose<F>(
        &mut self,
        carry: impl Fn(TcpStream, TcpStream) -> F + Clone + Send + 'static,
    ) -> anyhow::Result<()>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        for node in 0..self.size() {
            self.kill(node)?;
        }
        for node in 0..self.size() {
            let address = self.nodes[node].address;
            let listener = TcpListener::bind((address, PEER_PORT)).await?;
            let behind = SocketAddr::new(address.into(), PEER_PORT + 1);
            let carry = carry.clone();
            tokio::spawn(async move {
                while let Ok((near, _)) = listener.accept().await {
                    if let Ok(far) = TcpStream::connect(behind).await
                        && near.set_nodelay(true).and(far.set_nodelay(true)).is_ok()
                    {
                        tokio::spawn(carry(near, far));
                    }
                }
            });
            self.restart_with(node, &["--listen-peer-urls", &format!("http://{behind}")])?;
        }
        Ok(())
    }

    /// All that a node has printed since its first start.
    ///
    /// # Errors
    ///
    /// If its log cannot be read.
    pub fn log(&self, node: usize) -> anyhow::Result<String> {
        Ok(std::fs::read_to_string(self.log_file(node))?)
    }

    /// Waits until the log of a node has `words`. A line is written some time after what it tells of.
    ///
    /// # Errors
    ///
    /// If they do not come.
    pub async fn until_logged(&self, node: usize, words: &str) -> anyhow::Result<()> {
        eventually(words, || async {
            let log = self.log(node)?;
            ensure!(log.contains(words), "the log of {}:\n{log}", self.name(node));
            Ok(())
        })
        .await
    }

    /// Waits until a node has ended by itself, and returns its exit status and its last lines.
    ///
    /// # Errors
    ///
    /// If it goes on, or was stopped.
    pub async fn until_ended(&mut self, node: usize) -> anyhow::Result<(ExitStatus, String)> {
        let mut process = self.nodes[node].process.take().context("it was stopped")?;
        let has_ended = || ready(process.ended().and_then(|status| status.context("it runs")));
        let status = eventually("the end of the node", has_ended).await?;
        Ok((status, process.last_words()))
    }

    /// The last lines of a node that has ended by itself.
    ///
    /// # Errors
    ///
    /// If it runs, or was stopped.
    pub fn last_words_of_ended(&mut self, node: usize) -> anyhow::Result<String> {
        let process = self.nodes[node].process.as_mut().context("it was stopped")?;
        ensure!(process.check_running().is_err(), "it runs");
        let words = process.last_words();
        self.nodes[node].process = None;
        Ok(words)
    }

    /// Waits until the nodes answer and follow one leader, and returns its index.
    ///
    /// # Errors
    ///
    /// If that does not happen.
    pub async fn leader_among(&mut self, nodes: &[usize]) -> anyhow::Result<usize> {
        let clients = self.clients_of(nodes);
        let leader = eventually("one leader that all follow", || agreed_leader(&clients)).await;
        self.check_running()?;
        leader.map(|index| nodes[index])
    }

    /// Like [`Cluster::leader_among`], for all nodes.
    ///
    /// # Errors
    ///
    /// If that does not happen.
    pub async fn leader(&mut self) -> anyhow::Result<usize> {
        let all: Vec<usize> = (0..self.size()).collect();
        self.leader_among(&all).await
    }

    /// Waits until `node` has applied all that is committed at this moment.
    ///
    /// # Errors
    ///
    /// If that does not happen.
    pub async fn caught_up(&mut self, node: usize) -> anyhow::Result<()> {
        let others = self.others(node);
        self.caught_up_with(node, &others).await
    }

    /// Like [`Cluster::caught_up`], for all that `others` have applied.
    ///
    /// # Errors
    ///
    /// If that does not happen.
    pub async fn caught_up_with(&mut self, node: usize, others: &[usize]) -> anyhow::Result<()> {
        let mut goal = 0;
        for client in self.clients_of(others) {
            goal = goal.max(client.revision(Consistency::Serializable).await.unwrap_or(0));
        }
        let client = self.client(node);
        let reached = eventually("a node that catches up", async || {
            let revision = client.revision(Consistency::Serializable).await?;
            ensure!(revision >= goal, "revision {revision} of {goal}");
            Ok(())
        })
        .await;
        self.check_running()?;
        reached
    }

    /// Drops packets of `node`, until [`Cluster::heal`].
    ///
    /// # Errors
    ///
    /// If iptables cannot do it.
    pub fn cut(&self, node: usize, cut: Cut) -> anyhow::Result<()> {
        let peer = PEER_PORT.to_string();
        let to = ["-p", "tcp", "--dport", peer.as_str()];
        let from = ["-p", "tcp", "--sport", peer.as_str()];
        let rules: Vec<(&str, &[&str])> = match cut {
            Cut::Peers => vec![
                ("INPUT", &to),
                ("INPUT", &from),
                ("OUTPUT", &to),
                ("OUTPUT", &from),
            ],
            Cut::FromPeers => vec![("INPUT", &to), ("INPUT", &from)],
            Cut::Link => vec![("INPUT", &[]), ("OUTPUT", &[])],
        };
        for (chain, packets) in rules {
            let rule = [&["-A", chain], packets, &["-j", "DROP"]].concat();
            self.iptables(node, &rule)?;
        }
        Ok(())
    }

    /// Lets all packets of `node` pass again.
    ///
    /// # Errors
    ///
    /// If iptables cannot do it.
    pub fn heal(&self, node: usize) -> anyhow::Result<()> {
        self.iptables(node, &["-F"])
    }

    fn iptables(&self, node: usize, words: &[&str]) -> anyhow::Result<()> {
        ensure!(
            self.network == Network::Namespaces,
            "only a node in a namespace can be cut off"
        );
        let name = self.nodes[node].name.as_str();
        run(Command::new("ip")
            .args(["netns", "exec", name, "iptables", "-w"])
            .args(words))
        .map(|_| ())
    }

    /// The command line that runs `node`.
    fn command(&self, node: usize) -> Vec<String> {
        let (first, _) = self.first;
        // A node that was added later joins the members that exist.
        let (named, state) = match node < first {
            true => (first, "new"),
            false => (self.nodes.len(), "existing"),
        };
        let data_dir = self.data_dir(node);
        let node = &self.nodes[node];
        let mut words = Vec::new();
        if let Some(limits) = &self.limits {
            words.extend(limits.prefix(node.group.as_ref()));
        }
        if self.network == Network::Namespaces {
            words.extend(["ip", "netns", "exec", &node.name].map(String::from));
        }
        words.extend([self.binary.display().to_string(), "start".to_string()]);
        let client = format!("http://{}:{CLIENT_PORT}", node.address);
        let settings = [
            ("--name", node.name.clone()),
            ("--data-dir", data_dir.display().to_string()),
            ("--listen-peer-urls", node.peer_url()),
            ("--initial-advertise-peer-urls", node.peer_url()),
            ("--listen-client-urls", client.clone()),
            ("--advertise-client-urls", client),
            ("--initial-cluster", self.initial_cluster(named)),
            ("--initial-cluster-state", state.to_string()),
        ];
        for (flag, value) in settings {
            words.extend([flag.to_string(), value]);
        }
        if let (Some(limits), None) = (&self.limits, &node.group) {
            words.push(format!("--memory-limit={}", limits.memory));
        }
        words.extend(self.flags.iter().cloned());
        words
    }

    /// The value of `--initial-cluster` that names the first nodes.
    pub fn initial_cluster(&self, named: usize) -> String {
        let member = |node: &Node| format!("{}={}", node.name, node.peer_url());
        Vec::from_iter(self.nodes.iter().take(named).map(member)).join(",")
    }
}

impl Node {
    fn peer_url(&self) -> String {
        format!("http://{}:{PEER_PORT}", self.address)
    }
}

/// The index of the node that leads, if all of the clients' nodes name the same one.
async fn agreed_leader(clients: &[Client]) -> anyhow::Result<usize> {
    let mut leaders = Vec::new();
    let mut members = Vec::new();
    for client in clients {
        let status = client.status().await?;
        members.push(status.header.context("the status has no header")?.member_id);
        leaders.push(status.leader);
    }
    let leader = *leaders.first().context("there are no nodes to ask")?;
    let is_agreed = leaders.iter().all(|other| *other == leader);
    ensure!(is_agreed, "the nodes name different leaders: {leaders:x?}");
    members
        .iter()
        .position(|member| *member == leader)
        .context("none of the nodes leads")
}

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
