//! Reads moves in plain words, such as "Stop the leader" or "cut n3 off and write x", into commands.
//!
//! Every word must be known, so a sentence is never half understood.

use quorate_raft::NodeId;

use crate::cluster::Cluster;
use crate::command::Command;
use crate::{Error, refuse};

/// The commands that a line means. A line that is a command means itself.
pub(crate) fn commands(line: &str, cluster: &Cluster) -> Result<Vec<String>, Error> {
    let Err(as_command) = Command::parse(line) else {
        return Ok(vec![line.to_owned()]);
    };
    if line.contains('`') {
        return commands(line.replace('`', "").trim(), cluster);
    }
    if line.contains(';') {
        let parts = line.split(';').map(str::trim).filter(|part| !part.is_empty());
        let all: Result<Vec<_>, _> = parts.map(|part| commands(part, cluster)).collect();
        return Some(all?.concat())
            .filter(|all| !all.is_empty())
            .ok_or(as_command);
    }
    if let Some(request) = request(line) {
        return Ok(vec![request]);
    }
    let lower = line.to_lowercase().replace([',', '.', '!'], " ");
    if Command::parse(lower.trim()).is_ok() {
        return Ok(vec![lower.trim().to_owned()]);
    }
    let (mut found, mut earlier) = (Vec::new(), Vec::new());
    for words in clauses(&lower) {
        let Some(clause) = Clause::read(&words, &earlier, cluster)? else {
            return Err(as_command);
        };
        found.extend(clause.commands(cluster)?);
        earlier = clause.nodes;
    }
    found.iter().try_for_each(|line| Command::parse(line).map(drop))?;
    Some(found).filter(|found| !found.is_empty()).ok_or(as_command)
}

/// Reads "write x=5" and "write x 5", with or without "at n2". Keys and values keep their case.
fn request(line: &str) -> Option<String> {
    let line = line.replacen('=', " ", 1);
    let words: Vec<&str> = line.split_whitespace().collect();
    let (node, verb, key, value) = match words.as_slice() {
        [verb, key, value] => ("", verb, key, value),
        [verb, key, value, "at" | "on", node] | [node, verb, key, value] => (*node, verb, key, value),
        _ => return None,
    };
    let is_write = ["write", "put", "set"].contains(&verb.to_lowercase().as_str());
    let command = format!("{node} put {key} {value}").trim().to_owned();
    let is_plain = !FILLERS.contains(key) && !FILLERS.contains(value);
    (is_write && is_plain && Command::parse(&command).is_ok()).then_some(command)
}

/// Cuts a sentence before each verb that follows "and" or "then". Of alternatives, the first is taken.
fn clauses(sentence: &str) -> Vec<Vec<&str>> {
    let (mut clauses, mut before) = (Vec::<Vec<&str>>::new(), "and");
    for word in sentence.split_whitespace().take_while(|word| *word != "or") {
        let is_verb = word == "let"
            || MOVES
                .iter()
                .any(|(words, _)| words.split(' ').next() == Some(word));
        match clauses.last_mut() {
            Some(clause) if !(is_verb && ["and", "then"].contains(&before)) => clause.push(word),
            _ => clauses.push(vec![word]),
        }
        before = word;
    }
    clauses
}

/// One move, and the nodes that it names.
struct Clause {
    /// A command in which `#` stands for each node in turn, and `*` for all at once.
    form: &'static str,
    nodes: Vec<NodeId>,
}

impl Clause {
    /// Returns `None` if the words are no move. "It" and "them" are the nodes of the `earlier` clause.
    fn read(words: &[&str], earlier: &[NodeId], cluster: &Cluster) -> Result<Option<Self>, Error> {
        let (mut nodes, mut rest) = (Vec::new(), Vec::new());
        let everybody = cluster.servers.iter().map(|server| server.id);
        for word in words {
            match (
                *word,
                word.strip_prefix('n').and_then(|number| number.parse().ok()),
            ) {
                (_, Some(number)) => nodes.push(NodeId(number)),
                ("leader", _) if words[0] != "make" => nodes.push(cluster.required_leader()?),
                ("followers", _) => {
                    nodes.extend(everybody.clone().filter(|id| Some(*id) != cluster.leader()))
                }
                ("all" | "everything", _) if !words.contains(&"links") => nodes.extend(everybody.clone()),
                ("it" | "them", _) => nodes.extend(earlier),
                _ if FILLERS.contains(word) => {}
                _ => rest.push(*word),
            }
        }
        rest.sort_unstable();
        let fits = |(known, _): &&(&str, &str)| {
            let mut known: Vec<&str> = known.split(' ').collect();
            known.sort_unstable();
            known == rest
        };
        Ok(MOVES.iter().find(fits).map(|(_, form)| Self { form, nodes }))
    }

    fn commands(&self, cluster: &Cluster) -> Result<Vec<String>, Error> {
        let names: Vec<String> = self.nodes.iter().map(NodeId::to_string).collect();
        let form = match (self.form, names.len()) {
            ("link *", 0) => "heal",
            ("link *", 2) | ("cut *", 2) => self.form,
            ("link *", _) => "heal #",
            ("cut *", _) => "isolate *",
            ("return", _) => {
                return Ok(self
                    .nodes
                    .iter()
                    .flat_map(|id| bring_back(*id, cluster))
                    .collect());
            }
            (form, 0) if form.starts_with("# ") => &form[2..],
            (form, _) => form,
        };
        if names.is_empty() && form.contains(['#', '*']) {
            refuse!("specify a node, for example: {}", form.replace(['#', '*'], "n1"));
        }
        // Each write gets a value of its own, so that a reader can tell them apart.
        let form = form.replace('%', &(cluster.clients.console.len() + 1).to_string());
        Ok(match form.contains('#') {
            true => names.iter().map(|name| form.replace('#', name)).collect(),
            false => vec![form.replace('*', &names.join(" "))],
        })
    }
}

fn bring_back(id: NodeId, cluster: &Cluster) -> Vec<String> {
    let is_off = cluster.find(id).is_some_and(|server| server.process.is_none());
    let start = is_off.then(|| format!("start {id}"));
    [format!("heal {id}")].into_iter().chain(start).collect()
}

/// The words of each move, in any order, and its command. The first word is the verb.
const MOVES: &[(&str, &str)] = &[
    ("stop", "stop #"),
    ("crash", "stop #"),
    ("unplug", "stop #"),
    ("switch off", "stop #"),
    ("turn off", "stop #"),
    ("cut power", "stop #"),
    ("kill", "kill #"),
    ("kill process", "kill #"),
    ("start", "start #"),
    ("restart", "start #"),
    ("run", "start #"),
    ("switch on", "start #"),
    ("turn on", "start #"),
    ("bring back", "return"),
    ("cut off", "isolate *"),
    ("isolate", "isolate *"),
    ("partition", "isolate *"),
    ("disconnect", "cut *"),
    ("cut", "cut *"),
    ("cut link", "cut *"),
    ("connect", "link *"),
    ("reconnect", "link *"),
    ("reach", "link *"),
    ("link", "link *"),
    ("heal", "link *"),
    ("repair", "link *"),
    ("repair link", "link *"),
    ("repair links", "link *"),
    ("repair network", "link *"),
    ("restore link", "link *"),
    ("restore links", "link *"),
    ("time out", "timeout #"),
    ("timeout", "timeout #"),
    ("run timer out", "timeout #"),
    ("make leader", "transfer #"),
    ("hand leadership", "transfer #"),
    ("write", "# put x %"),
    ("write x", "# put x %"),
    ("write key", "# put x %"),
    ("give write", "# put x %"),
    ("read", "# get x"),
    ("read x", "# get x"),
    ("read x locally", "# get x --consistency=s"),
    ("slow disk", "disk # 600"),
    ("normal disk", "disk # 40"),
    ("slow clock", "clock # 10"),
    ("fast clock", "clock # 400"),
    ("normal clock", "clock # 100"),
    ("snapshot", "snapshot #"),
    ("save snapshot", "snapshot #"),
    ("wipe", "wipe #"),
    ("wipe disk", "wipe #"),
    ("destroy disk", "wipe #"),
    ("replace", "replace #"),
    ("remove", "remove #"),
    ("add member", "add"),
    ("write x on", "# put x %"),
    ("read x on", "# get x"),
    ("read x locally on", "# get x --consistency=s"),
    ("apply increment on", "# apply increment"),
    ("apply double on", "# apply double"),
];

const FILLERS: &[&str] = &[
    "a", "again", "all", "and", "at", "between", "both", "let", "node", "nodes", "now", "of", "please",
    "the", "then", "to", "with",
];
