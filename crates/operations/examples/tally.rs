//! A replicated counter with the commands that a production service needs. `quorate docs library-operating` explains
//! it.
//!
//! Usage: `cargo run -p quorate-operations --example tally -- help`

use std::io::{Write, stderr, stdout};
use std::process::ExitCode;

use clap::Parser;
use quorate::sessions::Sessions;
use quorate::{ClientConfig, ClientPort, SessionLimits, StateMachine, Typed};
use quorate_operations::{Application, BoxError, Command};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Tally(u64);

impl StateMachine for Tally {
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// A replicated counter
#[derive(Parser)]
enum Arguments {
    /// Add to the counter, and print the total
    Add {
        amount: u64,
        /// Client addresses of the members, as HOST:PORT
        #[arg(long, required = true, value_delimiter = ',')]
        members: Vec<String>,
    },
    #[command(flatten)]
    Operate(Command),
}

#[tokio::main]
async fn main() -> Result<ExitCode, BoxError> {
    tracing_subscriber::fmt().with_writer(stderr).init();
    match Arguments::parse() {
        Arguments::Add { amount, members } => {
            let client = ClientConfig::new(members)
                .cluster_name("tally")
                .connect::<Tally>()
                .await?;
            writeln!(stdout(), "{}", client.propose(amount).await?)?;
            Ok(ExitCode::SUCCESS)
        }
        Arguments::Operate(command) => Ok(operate(command).await),
    }
}

async fn operate(command: Command) -> ExitCode {
    let machine = || Sessions::new(Typed::<Tally>::default(), SessionLimits::default());
    Application::new("tally", machine)
        .run(command, async |node, member| {
            node.serve_clients(ClientPort::new(member.client_address()))
                .await?;
            Ok(())
        })
        .await
}
