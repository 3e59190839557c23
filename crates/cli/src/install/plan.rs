//! Validates an installation and decides what it changes. Writes only a temporary copy of the cluster file.

use super::environment::Environment;
use super::host::Host;
use super::{CLUSTER_FILE, Options};
use crate::local_member::LocalMember;
use crate::local_member::service::{self, ServiceEnvironment};
use crate::{args, start};
use anyhow::{Context, anyhow, bail, ensure};
use quorate_operations::cluster_file::{ClusterFile, ListedMember};
use quorate_server::Url;
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use tempfile::NamedTempFile;

/// A validated installation.
pub(super) struct Plan {
    pub(super) name: String,
    pub(super) file: ClusterFile,
    /// The new contents of the service's environment file.
    pub(super) environment: Environment,
    /// The member as it will run, except that it refers to `_copy`.
    pub(super) member: LocalMember,
    pub(super) needs_restart: bool,
    /// The members of the installed file that the new one does not list.
    pub(super) removed: Vec<String>,
    /// True if the member has data and is about to start without plaintext, so its peers must support TLS.
    pub(super) needs_tls_peers: bool,
    /// True if the member stops accepting plaintext, so no client may depend on it.
    pub(super) needs_tls_clients: bool,
    /// The backup location, if the service has not used it yet.
    pub(super) new_backup_url: Option<String>,
    /// The operator's file may be a pipe, or have permissions that `quorate start` refuses.
    _copy: NamedTempFile,
}

impl Plan {
    pub(super) fn new(options: &Options, bytes: &[u8], host: &Host) -> anyhow::Result<Self> {
        let source = options.file.display().to_string();
        let file = ClusterFile::parse(bytes).with_context(|| format!("invalid cluster file {source}"))?;
        start::check_contents(&file).with_context(|| format!("invalid cluster file {source}"))?;
        if let Some(installed) = &host.installed {
            let order = file.secret.stage().check_not_before(&installed.secret.stage());
            order.with_context(|| format!("{source} cannot replace {CLUSTER_FILE}"))?;
        }
        let current = host.variables(&host.environment);
        check_current_settings(options, &file, host, &current)?;
        let name = member_name(options, &file, host, &current)?;
        let listed = file.member(&name);
        if let Some(listed) = &listed
            && (options.allow_plaintext || file.external_tls().is_some())
            && current.setting("CLUSTER_FILE").is_none()
            && host.has_data
        {
            check_present_port(listed, &current)?;
            if file.external_tls().is_some() && !options.force {
                check_present_client_port(file.client_port(listed.peer_port), &current)?;
            }
        }
        let environment = new_environment(options, &file, &name, host);
        if let Some(listed) = &listed
            && environment.changed.contains(&ADDRESS)
            && !options.force
        {
            check_new_address(listed, file.client_port(listed.peer_port), &current)?;
        }

        let mut copy = NamedTempFile::new().context(NO_TEMPORARY_FILE)?;
        copy.write_all(bytes).context(NO_TEMPORARY_FILE)?;
        // The address of a member that is being removed is known only from the installed file and its marker.
        let path = if listed.is_some() {
            copy.path()
        } else {
            Path::new(CLUSTER_FILE)
        };
        let member = resolve(&host.variables(&environment.text), path).map_err(|error| {
            let reason = format!("{error:#}").replace(&*copy.path().to_string_lossy(), &source);
            anyhow!(
                "the member cannot start with {source} and the settings in {}: {reason}",
                service::FILE
            )
        })?;

        let installed = host.installed.as_ref();
        let can_reload = installed.is_some_and(|installed| can_reload(installed, &file, &name));
        let needs_restart = !host.is_ready || !can_reload || environment.text != host.environment;
        let url = file.settings.backup_url.as_deref();
        let previous_url = installed.and_then(|installed| installed.settings.backup_url.as_deref());
        let is_new_url = url != previous_url || environment.changed.contains(&BACKUP_URL);
        let backup = member.options.backup.as_ref().filter(|_| is_new_url);
        let previous_names = installed
            .into_iter()
            .flat_map(ClusterFile::members)
            .map(|member| member.name);
        let needs_tls = file.external_tls().is_none() && !options.allow_plaintext;
        let ends_plaintext = host.has_data && needs_tls && !requires_tls(&current);
        Ok(Self {
            needs_restart,
            removed: previous_names
                .filter(|name| file.member(name).is_none())
                .collect(),
            needs_tls_peers: ends_plaintext,
            needs_tls_clients: ends_plaintext && allows_plaintext(&current) && !options.force,
            new_backup_url: backup.map(|backup| backup.url()),
            name,
            file,
            environment,
            member,
            _copy: copy,
        })
    }

    pub(super) fn has_new_address(&self) -> bool {
        self.environment.changed.contains(&ADDRESS)
    }
}

fn check_current_settings(
    options: &Options,
    file: &ClusterFile,
    host: &Host,
    current: &ServiceEnvironment,
) -> anyhow::Result<()> {
    if let Some(config_file) = current.setting("CONFIG_FILE") {
        bail!(
            "the service reads its settings only from {config_file}; set `cluster-file` there, or move the settings to {}",
            service::FILE
        );
    }
    if !host.has_data || options.force {
        return Ok(());
    }
    if let Some(installed) = &host.installed {
        ensure!(
            installed.external_tls().is_some() == file.external_tls().is_some(),
            "adding or removing client-tls and peer-tls replaces all certificates, which would disconnect this member \
             from its peers and clients; stop all members first, and pass --force"
        );
    }
    // The member keeps its TLS settings, which `resolve` compares with the file.
    if file.external_tls().is_some() {
        return Ok(());
    }
    let has_cluster_file = current.setting("CLUSTER_FILE").is_some();
    if requires_tls(current) {
        ensure!(
            has_cluster_file,
            "this member already uses TLS with its own certificates, which this cluster file would replace; to keep \
             them, use a file from `quorate init --client-tls MODE --peer-tls MODE` (see `quorate docs cluster-file \
             using-your-own-ca`)"
        );
        ensure!(
            !options.allow_plaintext,
            "this member already uses TLS, and --allow-plaintext would open its ports to clients and peers without \
             a certificate; omit the flag, or add --force if you intend that"
        );
    }
    ensure!(
        has_cluster_file || options.allow_plaintext,
        "this machine has the data of a member without a cluster file, whose peers and clients would be locked \
         out; install the file with --allow-plaintext on every machine first \
         (see `quorate docs etcd-flags adopting-a-cluster-file`). If \
         nothing uses plaintext, for example after a restore, pass --force instead"
    );
    Ok(())
}

/// True if the service has a port that accepts only TLS.
fn requires_tls(current: &ServiceEnvironment) -> bool {
    if current.setting("CLUSTER_FILE").is_some() {
        return !allows_plaintext(current);
    }
    [
        "LISTEN_PEER_URLS",
        "LISTEN_CLIENT_URLS",
        "LISTEN_CLIENT_HTTP_URLS",
    ]
    .into_iter()
    .filter_map(|setting| current.setting(setting))
    .any(|urls| urls.contains("https://") || urls.contains("unixs://"))
}

fn allows_plaintext(current: &ServiceEnvironment) -> bool {
    current
        .setting("ALLOW_PLAINTEXT")
        .is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1"))
}

/// Adopting the file must not disconnect a member from its peers.
fn check_present_port(listed: &ListedMember, current: &ServiceEnvironment) -> anyhow::Result<()> {
    let ListedMember { name, peer_port, .. } = listed;
    let peer_urls = current
        .setting("INITIAL_ADVERTISE_PEER_URLS")
        .or(current.setting("LISTEN_PEER_URLS"));
    ensure!(
        peer_urls.is_none_or(|urls| urls.contains(&format!(":{peer_port}"))),
        "member {name:?} has peer port {peer_port} in the cluster file, but another port in {}; correct the \
         cluster file",
        service::FILE
    );
    Ok(())
}

/// A replacement machine without URL variables serves clients on the port that the file implies.
fn check_present_client_port(port: u16, current: &ServiceEnvironment) -> anyhow::Result<()> {
    let urls = current.setting("LISTEN_CLIENT_URLS");
    let has_port = |url: &str| url.trim().parse().is_ok_and(|url: Url| url.port() == port);
    ensure!(
        urls.is_none_or(|urls| urls.split(',').any(has_port)),
        "the cluster file implies client port {port}, but this member serves clients on another port; set \
         client-port in the file, or pass --force if the members use different ports"
    );
    Ok(())
}

/// URL variables override the cluster file, so they would keep a member at its previous address.
fn check_new_address(
    listed: &ListedMember,
    client_port: u16,
    current: &ServiceEnvironment,
) -> anyhow::Result<()> {
    for (setting, port) in [
        ("LISTEN_PEER_URLS", listed.peer_port),
        ("LISTEN_CLIENT_URLS", client_port),
        ("ADVERTISE_CLIENT_URLS", client_port),
    ] {
        let Some(urls) = current.setting(setting) else {
            continue;
        };
        let covers_address = |url: Url| {
            let is_wildcard = url.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
            url.port() == port && (is_wildcard || url.host() == listed.host)
        };
        ensure!(
            urls.split(',')
                .any(|url| url.trim().parse().is_ok_and(covers_address)),
            "the {setting} variable overrides the member's new address {}; update or remove it in {}, or pass \
             --force to keep it",
            Url::new(&listed.host, port).authority(),
            service::FILE
        );
    }
    Ok(())
}

/// A member with data keeps its name. Under another one, it would compete with the member that has that name.
fn member_name(
    options: &Options,
    file: &ClusterFile,
    host: &Host,
    current: &ServiceEnvironment,
) -> anyhow::Result<String> {
    let current_name = current.setting("NAME").or(host.is_ready.then_some("default"));
    let given = options.name.as_deref();
    let Some(name) = current_name.filter(|_| host.has_data) else {
        return start::local_name(file, given.or(current_name));
    };
    ensure!(
        given.is_none_or(|given| given == name),
        "this machine has the data of member {name:?}, which cannot be renamed; omit --name"
    );
    // A member that is being removed from the cluster gets a file that no longer lists it.
    if host.installed.is_some() {
        return Ok(name.to_owned());
    }
    start::local_name(file, Some(name))
        .with_context(|| format!("this machine has the data of member {name:?}"))
}

fn new_environment(options: &Options, file: &ClusterFile, name: &str, host: &Host) -> Environment {
    let mut environment = Environment::new(&host.environment);
    if file.external_tls().is_none() {
        environment.use_https();
    }
    environment.adopt_cluster_file(CLUSTER_FILE);
    environment.set("NAME", name);
    if options.allow_plaintext {
        environment.set("ALLOW_PLAINTEXT", "true");
    } else {
        environment.unset("ALLOW_PLAINTEXT");
    }
    if options.existing {
        environment.set("INITIAL_CLUSTER_STATE", "existing");
    }

    let settings = &file.settings;
    let retention = settings.auto_compaction_retention.as_deref();
    environment.record(BACKUP_URL, settings.backup_url.as_deref().unwrap_or_default());
    environment.record("auto-compaction-retention", retention.unwrap_or_default());
    environment.record("client-hosts", &settings.client_hosts.join(","));
    if let Some(tls) = file.external_tls() {
        let client_port = tls.client_port.map(|port| port.to_string()).unwrap_or_default();
        environment.record("client-tls", &tls.client.to_string());
        environment.record("peer-tls", &tls.peer.to_string());
        environment.record("client-port", &client_port);
    }
    if let Some(own) = file.member(name) {
        environment.record(ADDRESS, &Url::new(own.host, own.peer_port).authority());
    }
    environment
}

/// Checks the settings with the code of `quorate start`.
fn resolve(variables: &ServiceEnvironment, cluster_file: &Path) -> anyhow::Result<LocalMember> {
    let arguments = ["--cluster-file".into(), cluster_file.into()];
    let options = args::start_options(arguments, |name| variables.get(name))?;
    let member = LocalMember::new(options, variables.data_dir())?;
    member.config.check()?;
    if let Some(backup) = &member.options.backup {
        backup
            .check_location(&member.config.data_dir)
            .context("invalid backup URL")?;
    }
    Ok(member)
}

/// A running member reloads the member list and the next stage of the secret. It reads everything else at startup.
fn can_reload(installed: &ClusterFile, new: &ClusterFile, name: &str) -> bool {
    let address = |file: &ClusterFile| {
        let own = file.member(name)?;
        Some((own.host, own.peer_port))
    };
    let has_moved = address(new).is_some() && address(new) != address(installed);
    !has_moved && new.settings == installed.settings && new.secret.check_follows(&installed.secret).is_ok()
}

const ADDRESS: &str = "address";
const BACKUP_URL: &str = "backup-url";
const NO_TEMPORARY_FILE: &str = "cannot write a temporary file; set TMPDIR to a writable directory";

#[cfg(test)]
mod tests;
