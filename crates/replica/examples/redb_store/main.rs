//! Replicates seat bookings in redb across three nodes in one process. `store.rs` shows how to implement `Store` for
//! an embedded database. The data is kept in a temporary directory.
//!
//! Usage: `cargo run --release -p quorate --example redb_store`

mod store;

use std::io::{Write, stdout};

use quorate::store::Store;
use quorate::{Config, StateMachine};
use serde::{Deserialize, Serialize};
use store::{Redb, Writer};

#[derive(Default, Serialize, Deserialize)]
struct Theater {
    #[serde(skip)]
    db: Redb,
}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Books either all of the seats or none.
    Book {
        order: String,
        seats: Vec<String>,
    },
    Release {
        seat: String,
    },
}

#[derive(Debug, thiserror::Error)]
enum BookingError {
    #[error("seat {0} is already booked")]
    Taken(String),
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl StateMachine for Theater {
    type Command = Command;
    /// The total number of booked seats.
    type Response = Result<u64, BookingError>;
    /// A row of seats, such as "A".
    type Query = String;
    /// The booked seats in that row, each with its order.
    type Answer = Result<Vec<store::Pair>, store::Error>;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        Some(&mut self.db)
    }

    fn apply(&mut self, command: Command) -> Self::Response {
        self.db.write(|db| {
            match command {
                Command::Book { order, seats } => book(db, &order, seats)?,
                Command::Release { seat } => db.remove(BOOKINGS, seat.as_bytes())?,
            }
            Ok(db.count(BOOKINGS)?)
        })
    }

    fn query(&self, row: String) -> Self::Answer {
        self.db.scan(BOOKINGS, row.as_bytes())
    }
}

fn book(db: &mut Writer<'_>, order: &str, seats: Vec<String>) -> Result<(), BookingError> {
    for seat in seats {
        if db.get(BOOKINGS, seat.as_bytes())?.is_some() {
            // The error also undoes this command's earlier bookings.
            return Err(BookingError::Taken(seat));
        }
        db.put(BOOKINGS, seat.as_bytes(), order.as_bytes())?;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let start = |id: u64| {
        let peers = [1, 2, 3].map(|id| (id, format!("127.0.0.1:715{id}")));
        let data_dir = directory.path().join(id.to_string());
        Config::new(id).peers(peers).data_dir(data_dir).start::<Theater>()
    };
    let nodes = [start(1)?, start(2)?, start(3)?].map(|node| node.blocking());

    for (order, seats) in [("order-1", ["A1", "A2"]), ("order-2", ["A3", "A2"])] {
        let command = Command::Book {
            order: order.to_owned(),
            seats: seats.map(str::to_owned).into(),
        };
        match nodes[0].propose(command)? {
            Ok(total) => writeln!(stdout(), "{order} succeeded: {total} seats are booked")?,
            Err(error) => writeln!(stdout(), "{order} failed: {error}")?,
        }
    }
    let seat = "A1".to_owned();
    nodes[0].propose(Command::Release { seat })??;

    nodes[0].shutdown();
    writeln!(stdout(), "released A1 and stopped n1; n2 has these bookings:")?;
    for (seat, order) in nodes[1].read("A".to_owned())?? {
        writeln!(stdout(), "{}: {}", seat.escape_ascii(), order.escape_ascii())?;
    }
    for node in &nodes[1..] {
        node.shutdown();
    }
    Ok(())
}

/// The table that maps each booked seat to its order.
const BOOKINGS: &str = "bookings";
