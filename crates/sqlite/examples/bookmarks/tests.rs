//! Runs the state machine under simulated crashes and network partitions.

use quorate_sim::{Random, Simulation};

use crate::machine::{Bookmarks, Command};

#[test]
fn every_bookmark_is_indexed() {
    Simulation::<Bookmarks>::new(random_command)
        .queries(|_random| "raft".to_owned())
        .invariant(|bookmarks| {
            let sql = "SELECT count(*) = (SELECT count(*) FROM search('raft')) FROM bookmarks";
            bookmarks.db.inspect(|db| db.query_row(sql, [], |row| row.get(0))) == Ok(true)
        })
        .seeds(0..4)
        .run_with_sessions();
}

fn random_command(random: &mut Random, _bookmarks: &Bookmarks) -> Command {
    match random.below(3) {
        0 => Command::Delete {
            id: random.range(1..5),
        },
        _ => Command::Add {
            url: random.pick(&["https://raft.github.io", "invalid"]).to_owned(),
            title: "Raft".to_owned(),
        },
    }
}
