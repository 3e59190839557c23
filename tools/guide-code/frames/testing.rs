use crate::machines::{Command, Counter, Query, Seats};

mod v1 {
    pub(super) use crate::machines::{Command, Seats};

    pub(super) fn commands(random: &mut quorate_sim::Random, _seats: &Seats) -> Command {
        Command::Release { seat: random.range(0..5) }
    }
}

use v1 as v2;

//> 1
//> 2
//> 3
