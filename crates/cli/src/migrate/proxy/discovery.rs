//! Finds out which etcd member runs next to the proxy.

use super::Options;
use super::addresses::{check_client_port, choose_advertised, host_and_port, reachable};
use super::registration::NotReady;
use anyhow::{bail, ensure};
use futures::StreamExt;
use quorate_etcd_api::etcdserverpb::{Member, MemberListResponse};
use quorate_migration::{Pairing, Proxy};
use quorate_proxy::control::{Key, Tunnel};
use quorate_proxy::{Config, connect, omitted_address};
use quorate_replicator::{Address, Cluster, Error, staggered};
use std::net::SocketAddr;

/// Returns the entry with which this proxy registers, and all of etcd's members.
pub(super) async fn discover(
    options: &Options,
    config: &Config,
    pairing: &Pairing,
) -> anyhow::Result<(Proxy, Vec<Member>)> {
    let etcd = options.etcd()?;
    let routes = routes_to_etcd(pairing);
    // A learner can neither list the members nor authenticate a user, so another member is asked first.
    let listed = list_members(&etcd, &routes, pairing.old_id).await;

    let mut names: Vec<String> = options.advertised()?.into_iter().collect();
    names.extend(config.listen.iter().map(|it| reachable(*it).to_string()));
    names.extend(listed.iter().flatten().flat_map(|it| it.client_ur_ls.clone()));
    names.extend(routes.into_iter().map(|it| it.url));
    let (socket, local) = locate(&etcd, config, &names).await?;

    let header = local.status().await?.header.unwrap_or_default();
    ensure!(
        header.cluster_id == pairing.old_id,
        "the server at {socket} belongs to cluster {:x}, but Quorate replicates etcd cluster {:x}; check --etcd, --listen and --endpoints",
        header.cluster_id,
        pairing.old_id
    );
    let members = match listed {
        Some(members) => members,
        None => local.members().await?,
    };
    let Some(own) = members
        .iter()
        .find(|it| it.id == header.member_id && !it.name.is_empty())
    else {
        bail!(NotReady(format!(
            "the etcd member at {socket} has not joined its cluster yet"
        )));
    };
    for address in config.listen.iter().chain([&config.etcd]) {
        check_client_port(*address, own)?;
    }
    let has_moved = socket == config.etcd;
    if !has_moved && let Some(address) = omitted_address(socket, &config.listen).await {
        bail!(
            "etcd listens on {address}, which --listen does not include, so moving etcd could cut off clients; set --listen to all addresses in etcd's --listen-client-urls"
        );
    }
    let identity = Proxy {
        name: own.name.clone(),
        address: choose_advertised(config, options.advertised()?, own, &members)?,
        client_urls: own.client_ur_ls.clone(),
    };
    Ok((identity, members))
}

/// Connects to the member at `socket`. Its certificate must be valid for one of the URLs in `names`, or for `--etcd`.
pub(super) async fn connect_member(
    etcd: &Cluster,
    config: &Config,
    socket: SocketAddr,
    names: &[String],
) -> Result<Cluster, Error> {
    if let Err(error) = connect(socket).await {
        return Err(Error::Failed(format!(
            "cannot reach etcd at {socket}: {error}; start it, or correct --listen and --etcd"
        )));
    }
    let mut urls = Vec::new();
    if config.etcd_url.starts_with("https://") {
        for address in names.iter().filter_map(|name| host_and_port(name).ok()) {
            let url = format!("https://{address}");
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
    }
    urls.push(config.etcd_url.clone());

    let mut failures = Vec::new();
    for url in urls {
        let member = etcd.member(Address::dialed(&url, move || connect(socket)));
        match member.status().await {
            Ok(_) => return Ok(member),
            Err(Error::Unreachable { reason, .. }) => failures.push(reason),
            Err(error) => return Err(error),
        }
    }
    Err(Error::Failed(format!(
        "etcd does not answer at {socket} (tried as {}); check that this is its client port, and check the scheme of --etcd, --cacert, --cert and --key",
        failures.join("; ")
    )))
}

async fn locate(etcd: &Cluster, config: &Config, names: &[String]) -> anyhow::Result<(SocketAddr, Cluster)> {
    let private = config.etcd;
    let is_private_open = connect(private).await.is_ok();
    let mut failure = None;
    let public = config.listen.iter().copied().map(reachable);
    for socket in is_private_open.then_some(private).into_iter().chain(public) {
        match connect_member(etcd, config, socket, names).await {
            // The proxy would mistake that listener for an etcd that has moved.
            Ok(_) if is_private_open && socket != private => {
                bail!(
                    "--etcd {private} is already in use, and is not etcd's client port; choose an unused port"
                )
            }
            Ok(member) => return Ok((socket, member)),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.expect("--listen is not empty").into())
}

fn routes_to_etcd(pairing: &Pairing) -> Vec<Address> {
    let Some((takeover, key)) = pairing.takeover.as_ref().zip(Key::of(pairing)) else {
        return Vec::new();
    };
    let direct = takeover.old_endpoints.iter().map(|url| Address::direct(url));
    let tunnels = takeover
        .proxies
        .iter()
        .map(|proxy| Address::tunnel(proxy, &key, Tunnel::ReadOld));
    direct.chain(tunnels).collect()
}

async fn list_members(etcd: &Cluster, routes: &[Address], cluster_id: u64) -> Option<Vec<Member>> {
    let list = async |address| {
        let member = etcd.member(address);
        // This logs in if the status needs a token, which a learner could not issue.
        member.status().await.ok()?;
        let listed: MemberListResponse = member.call("Cluster/MemberList", &()).await.ok()?;
        // After a cutover, etcd's addresses lead to Quorate.
        (listed.header?.cluster_id == cluster_id).then_some(listed.members)
    };
    staggered(routes.iter().cloned().map(list))
        .filter_map(std::future::ready)
        .next()
        .await
}
