//! Members as text and as JSON.

use super::Output;
use super::cluster::{NewMember, Roles};
use super::replace::Replaced;
use comfy_table::{Table, presets};
use quorate_etcd_api::etcdserverpb::Member;
use quorate_operations::terminal::output::shell_word;
use serde_json::{Value, json};

/// The members.
pub(super) fn members(members: &[Member], roles: &Roles, output: Output) -> String {
    match output {
        Output::Text => format!("{}\n", table(members, roles).trim_fmt()),
        Output::Json => format!("{}\n", json!({ "members": values(members, roles) })),
    }
}

/// The result of a replacement.
pub(super) fn replaced(replaced: &Replaced, roles: &Roles, output: Output) -> String {
    let Replaced {
        dead,
        new,
        took,
        members,
    } = replaced;
    match output {
        Output::Text => {
            let of_whom = match dead {
                Some(dead) => format!("member {dead:016x}"),
                None => "the failed member".to_string(),
            };
            format!(
                "Member {new:016x} replaced {of_whom} in {:.1} s.\n\n{}\n",
                took.as_secs_f64(),
                table(members, roles).trim_fmt()
            )
        }
        Output::Json => {
            let (dead, new) = (dead.map(|dead| format!("{dead:016x}")), format!("{new:016x}"));
            let seconds = took.as_secs_f64();
            let members = values(members, roles);
            format!(
                "{}\n",
                json!({ "dead": dead, "new": new, "seconds": seconds, "members": members })
            )
        }
    }
}

/// The command line that starts the new member.
pub(super) fn start_command(new: &NewMember, members: &[Member]) -> String {
    let named = members
        .iter()
        .filter(|member| member.peer_ur_ls != [new.peer_url.to_string()]);
    let others = named.enumerate().flat_map(|(index, member)| {
        let name = match member.name.as_str() {
            "" => format!("member{}", index + 1),
            name => name.to_string(),
        };
        let urls = member.peer_ur_ls.iter();
        urls.map(move |url| format!("{name}={url}")).collect::<Vec<_>>()
    });
    let own = format!("{}={}", new.name, new.peer_url);
    let cluster: Vec<String> = others.chain([own]).collect();
    let clients = shell_word(&new.listen_client_urls());
    let certificates = new.certificate_flags();
    format!(
        "quorate start --name {name} --data-dir {directory} --listen-peer-urls {url}{certificates} --listen-client-urls {clients} --initial-cluster-state existing --initial-cluster {cluster}",
        name = shell_word(&new.name),
        directory = shell_word(&new.data_dir.to_string_lossy()),
        url = shell_word(&new.peer_url.to_string()),
        cluster = shell_word(&cluster.join(",")),
    )
}

fn table(members: &[Member], roles: &Roles) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(["ID", "NAME", "PEER URLS", "CLIENT URLS", "VOTING"]);
    for member in members {
        let votes = if roles.is_standby(member) {
            "no (standby)"
        } else if member.is_learner {
            "no (learner)"
        } else {
            "yes"
        };
        let is_witness = roles.is_witness(member) == Some(true);
        let kind = if is_witness { " (witness)" } else { "" };
        table.add_row([
            format!("{:016x}", member.id),
            match member.name.as_str() {
                "" => "(not started)".to_string(),
                name => name.to_string(),
            },
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            format!("{votes}{kind}"),
        ]);
    }
    table
}

fn values(members: &[Member], roles: &Roles) -> Vec<Value> {
    let value = |member: &Member| {
        json!({
            "id": format!("{:016x}", member.id),
            "name": member.name,
            "peerURLs": member.peer_ur_ls,
            "clientURLs": member.client_ur_ls,
            "isLearner": member.is_learner,
            "isWitness": roles.is_witness(member),
            "isStandby": roles.is_standby(member),
        })
    };
    members.iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, id: u64, host: &str) -> Member {
        Member {
            id,
            name: name.to_string(),
            peer_ur_ls: vec![format!("http://{host}:2380")],
            client_ur_ls: Vec::new(),
            is_learner: name.is_empty(),
        }
    }

    #[test]
    fn the_start_command_names_everybody_once() {
        let new = NewMember::new("d".to_string(), "http://d:2380".parse().unwrap());
        let members = [member("a", 1, "a"), member("", 2, "x"), member("", 3, "d")];
        let command = start_command(&new, &members);
        assert!(
            command.contains("--data-dir d.quorate ")
                && command.contains("--listen-client-urls http://d:2379 "),
            "{command}"
        );
        let expected = "--initial-cluster 'a=http://a:2380,member2=http://x:2380,d=http://d:2380'";
        assert!(command.ends_with(expected), "{command}");
    }

    #[test]
    fn the_start_command_has_the_certificate_flags_that_the_member_needs() {
        let mut new = NewMember::new("d".to_string(), "https://d:2380".parse().unwrap());
        let needed = "--cert-file FILE --key-file FILE --listen-client-urls https://d:2379 ";
        let command = start_command(&new, &[]);
        assert!(command.contains(needed), "{command}");
        new.asks_for_certificates = true;
        let command = start_command(&new, &[]);
        assert!(
            command.contains("--key-file FILE --trusted-ca-file FILE --listen"),
            "{command}"
        );
    }

    #[test]
    fn the_start_command_can_be_pasted() {
        let new = NewMember::new("new $one".to_string(), "http://d:2380".parse().unwrap());
        let command = start_command(&new, &[]);
        assert!(
            command.contains("--name 'new $one' --data-dir 'new $one.quorate' "),
            "{command}"
        );
    }

    #[test]
    fn members_are_shown_to_people_and_programs() {
        let members = [member("a", 10, "a"), member("", 11, "b")];
        let text = super::members(&members, &Roles::default(), Output::Text);
        assert!(
            text.contains("000000000000000a") && text.contains("(not started)"),
            "{text}"
        );
        let json: Value =
            serde_json::from_str(&super::members(&members, &Roles::default(), Output::Json)).unwrap();
        assert_eq!(json["members"][1]["isLearner"], true);
        assert_eq!(json["members"][0]["id"], "000000000000000a");
    }
}
