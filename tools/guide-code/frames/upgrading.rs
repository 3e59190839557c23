use quorate::{Config, Context, MigrationError, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Shop {
    sales: u64,
    revenue: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Sell,
    Donate(u64),
}

//> 1

impl Shop {
    //> 2
}

fn rehearse(config: Config) -> crate::Outcome {
    //> 3
    Ok(())
}
