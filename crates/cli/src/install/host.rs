//! Reads and changes the machine: the systemd unit, its environment file and `/etc/quorate`.
//!
//! The service must create its marker in `/etc/quorate`, so its group can write there. The sticky bit keeps it from
//! replacing root's files. Root writes only by renaming new files, and so never writes through a link of the service.

use super::CLUSTER_FILE;
use super::plan::Plan;
use crate::local_member::service::{self, ServiceEnvironment};
use anyhow::{Context, bail, ensure};
use quorate::PeerDialer;
use quorate::config::Plaintext;
use quorate_operations::cluster_file::ClusterFile;
use quorate_operations::cluster_file::marker::Markers;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::NamedTempFile;

/// The state of the machine before the installation.
#[derive(Default)]
pub(super) struct Host {
    /// The text of the environment file.
    pub(super) environment: String,
    /// The variables of the unit and its drop-ins, which the environment file overrides.
    pub(super) unit_variables: String,
    /// The text of the drop-ins' environment files, which override the environment file.
    pub(super) overrides: String,
    /// `None` if the file is missing or corrupt. The member's marker still identifies the secret then.
    pub(super) installed: Option<ClusterFile>,
    pub(super) is_ready: bool,
    pub(super) has_leader: bool,
    pub(super) has_data: bool,
    /// False if the data has only been restored, so that no cluster depends on the member yet.
    pub(super) has_run: bool,
}

impl Host {
    pub(super) fn read() -> anyhow::Result<Self> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "this command requires root; run it with sudo"
        );
        let unit = Unit::read().context(NO_SERVICE)?;
        ensure!(unit.value("LoadState") == "loaded", NO_SERVICE);
        let is_sandboxed = matches!(unit.value("ProtectSystem"), "full" | "strict");
        ensure!(
            !is_sandboxed || unit.value("ReadWritePaths").contains(DIRECTORY),
            "{UNIT} cannot write to {DIRECTORY}; upgrade the package, or add ReadWritePaths=-{DIRECTORY} to the unit"
        );

        let mut host = Self {
            environment: read_if_present(service::FILE)?,
            unit_variables: unit.value("Environment").replace(' ', "\n"),
            installed: ClusterFile::read(Path::new(CLUSTER_FILE)).ok(),
            is_ready: unit.is_ready(),
            has_leader: unit.has_leader(),
            ..Self::default()
        };
        let files = unit
            .values("EnvironmentFiles")
            .filter_map(|entry| entry.rsplit_once(" ("));
        for (file, _) in files.filter(|(file, _)| *file != service::FILE) {
            host.overrides += &(read_if_present(file)? + "\n");
        }
        let data_dir = host.variables(&host.environment).data_dir();
        host.has_data = data_dir.join(quorate::storage::identity::FILE).exists();
        host.has_run = host.has_data && data_dir.join(crate::settings_file::FILE).exists();
        Ok(host)
    }

    /// Returns the variables that the service gets if its environment file has this text.
    pub(super) fn variables(&self, environment: &str) -> ServiceEnvironment {
        ServiceEnvironment::parse(&[&self.unit_variables, environment, &self.overrides].join("\n"))
    }
}

/// Reads the operator's cluster file once, so that the installed bytes are those that were validated.
pub(super) fn read_source(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read the cluster file {}", path.display()))?;
    ensure!(
        (length as u64) < MAX_FILE_BYTES,
        "{} is too large to be a cluster file",
        path.display()
    );
    Ok(bytes)
}

/// Checks a plan against the member's marker, the file system and the peers.
pub(super) fn check(plan: &Plan) -> anyhow::Result<()> {
    Markers::new(Path::new(CLUSTER_FILE), &plan.name, &plan.member.config.data_dir).check(&plan.file)?;
    let group = service_group()?;
    if let Ok(directory) = fs::metadata(DIRECTORY) {
        ensure!(
            [0, group].contains(&directory.gid()),
            "{DIRECTORY} belongs to another group, which could lose access to it; run `chgrp {USER} {DIRECTORY}`"
        );
    }
    if let Some(directory) = plan.new_backup_url.as_ref().filter(|url| !url.contains("://")) {
        check_backup_directory(directory)?;
    }

    if plan.needs_tls_peers {
        let client = plan.member.recovery_client();
        let peers = client.peers.iter().filter(|(name, _)| **name != plan.name);
        let addresses = Vec::from_iter(peers.map(|(_, peer)| peer.address.clone()));
        let dialer = PeerDialer::open(&client.credentials, Plaintext::Refused)?;
        if let Some(address) = dialer.plaintext_only(&addresses).first() {
            bail!(
                "the member at {address} does not use TLS yet; install the file with --allow-plaintext on every \
                 machine first"
            );
        }
    }
    Ok(())
}

/// The directory is never created. If its volume is not mounted, an empty one would hide the backup from a member
/// without data, which would then bootstrap an empty cluster.
fn check_backup_directory(directory: &str) -> anyhow::Result<()> {
    let is_hidden = SANDBOXED
        .iter()
        .any(|hidden| Path::new(directory).starts_with(hidden));
    ensure!(
        !is_hidden,
        "the service's sandbox blocks the backup directory {directory}; change backup-url in the cluster file to a \
         directory under /mnt or /srv"
    );
    let test = ["-u", USER, "--", "test", "-d", directory, "-a", "-w", directory];
    output_of(Command::new("/sbin/runuser").args(test)).with_context(|| {
        format!("user {USER:?} cannot write to the backup directory {directory}; mount it, and check its permissions")
    })?;
    Ok(())
}

/// A complete, durable file that has not replaced its target yet. It is deleted on drop.
pub(super) struct StagedFile {
    file: NamedTempFile,
    target: PathBuf,
}

impl StagedFile {
    pub(super) fn cluster_file(bytes: &[u8]) -> anyhow::Result<Self> {
        let group = service_group()?;
        share_directory(group)
            .and_then(|()| Self::write(CLUSTER_FILE.into(), bytes, group, 0o640))
            .with_context(|| format!("cannot write {CLUSTER_FILE}"))
    }

    pub(super) fn environment(text: &str) -> anyhow::Result<Self> {
        let target = fs::canonicalize(service::FILE).unwrap_or_else(|_| service::FILE.into());
        let (group, mode) = fs::metadata(&target).map_or((0, 0o600), |old| (old.gid(), old.mode()));
        Self::write(target, text.as_bytes(), group, mode)
            .with_context(|| format!("cannot write {}", service::FILE))
    }

    pub(super) fn commit(self) -> anyhow::Result<()> {
        let renamed = self.file.persist(&self.target).map_err(io::Error::from);
        renamed
            .and_then(|_| File::open(self.target.with_file_name("."))?.sync_all())
            .with_context(|| {
                format!(
                    "cannot replace {}; fix this, and repeat the command",
                    self.target.display()
                )
            })
    }

    fn write(target: PathBuf, bytes: &[u8], group: u32, mode: u32) -> io::Result<Self> {
        let mut file = NamedTempFile::new_in(target.with_file_name("."))?;
        file.write_all(bytes)?;
        fchown(&file, None, Some(group))?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        Ok(Self { file, target })
    }
}

/// The properties of the unit, as `systemctl show` prints them.
pub(super) struct Unit(String);

impl Unit {
    pub(super) fn read() -> anyhow::Result<Self> {
        systemctl(&["show"]).map(Self)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.value("ActiveState") == "active"
    }

    /// A member also becomes ready without a leader, to serve serializable reads.
    pub(super) fn has_leader(&self) -> bool {
        self.is_ready() && self.status().starts_with(crate::start::SERVING)
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.value("SubState") == "start" && !self.status().is_empty()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.value("SubState").contains("auto-restart")
    }

    pub(super) fn status(&self) -> &str {
        self.value("StatusText")
    }

    fn value(&self, name: &'static str) -> &str {
        self.values(name).next().unwrap_or_default()
    }

    fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0
            .lines()
            .filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Runs a `systemctl` command on the unit, and returns its output.
pub(super) fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    output_of(Command::new("systemctl").args(arguments).arg(UNIT))
        .with_context(|| format!("`systemctl {} {UNIT}` failed", arguments.join(" ")))
}

fn share_directory(group: u32) -> io::Result<()> {
    fs::create_dir_all(DIRECTORY)?;
    chown(DIRECTORY, None, Some(group))?;
    let mode = fs::metadata(DIRECTORY)?.mode() & 0o755;
    fs::set_permissions(DIRECTORY, Permissions::from_mode(mode | 0o1070))
}

fn service_group() -> anyhow::Result<u32> {
    let id = output_of(Command::new("id").args(["-g", USER])).context(NO_SERVICE)?;
    id.trim().parse().context(NO_SERVICE)
}

fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output()?;
    let reason = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", reason.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn read_if_present(file: &str) -> anyhow::Result<String> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.with_context(|| format!("cannot read {file}")),
    }
}

const UNIT: &str = "quorate.service";
const USER: &str = "quorate";
const DIRECTORY: &str = "/etc/quorate";
const NO_SERVICE: &str = "the systemd service is not available; install the Debian package, or run the member with \
     `quorate start --cluster-file`";
/// The directories that the unit hides or makes read-only.
const SANDBOXED: [&str; 7] = ["/tmp", "/var/tmp", "/home", "/root", "/usr", "/boot", "/etc"];
const MAX_FILE_BYTES: u64 = 1 << 20;
