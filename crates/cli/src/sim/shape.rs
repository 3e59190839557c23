//! The flags that change the run of a seed.

use clap::Args;
use quorate_sim::{
    Edits, Fault, Incident, Kept, Kind, NoIncident, Options as Simulation, Scenario, Size, UnknownName,
};
use std::str::FromStr;
use std::time::Duration;

/// The flags that change the run of a seed.
#[derive(Args, Clone)]
pub(super) struct RunFlags {
    /// Number of nodes in the simulated cluster, from 1 to 9 [default: chosen randomly for each seed]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: Option<u64>,
    /// Duration of fault injection in simulated seconds, from 1 to 86400
    #[arg(long, value_name = "SECONDS", default_value_t = FAULTS_FOR, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    faults_for: u64,
    /// Fault injection profile. The value "all" rotates through swarm, calm, lite, one-fault, partial, membership,
    /// disk, clock, performance, forgetting and limping. The profiles fetch, keyspace, filling, healing, backup,
    /// recovery and startup run only when selected by name.
    /// For descriptions, see `quorate docs simulator profiles`
    #[arg(long, value_name = "PROFILE", default_value = "all")]
    profile: Profile,
    /// Comma-separated fault types to disable, such as drop,power-loss
    #[arg(long, value_name = "FAULT_TYPES", value_delimiter = ',')]
    without: Vec<Fault>,
    /// Inject only the faults with these comma-separated IDs, as printed by `quorate sim shrink`, or "none" for an
    /// empty list
    #[arg(long, value_name = "FAULT_IDS")]
    only: Option<Only>,
    /// Maximum number of simulated clients; the limit applies separately to read-write and read-only clients
    #[arg(long, value_name = "N")]
    clients: Option<u64>,
    /// Stop starting new client operations after this many operations
    #[arg(long, value_name = "N")]
    operations: Option<u64>,
}

/// The value of `--profile`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    All,
    Only(Scenario, Kind),
}

#[derive(Clone)]
struct Only(Kept);

impl RunFlags {
    /// The scenario in which `seed` is run.
    pub(super) fn scenario(&self, seed: u64) -> Scenario {
        match self.profile {
            Profile::All => Scenario::of_seed(seed),
            Profile::Only(scenario, _) => scenario,
        }
    }

    /// The options with which `seed` is run.
    pub(super) fn simulation(&self, seed: u64) -> Simulation {
        Simulation {
            kind: match self.profile {
                Profile::All => Kind::of_seed(seed),
                Profile::Only(_, kind) => kind,
            },
            size: self.nodes.map_or(Size::Drawn, Size::Exactly),
            duration: Duration::from_secs(self.faults_for),
            edits: Edits {
                without: self.without.iter().copied().collect(),
                kept: self.only.as_ref().map_or(Kept::All, |only| only.0.clone()),
                clients: self.clients,
                operations: self.operations,
            },
            ..Simulation::default()
        }
    }

    /// True if no flag changes the run.
    pub(super) fn is_default(&self) -> bool {
        self.is_unrestricted() && self.faults_for == FAULTS_FOR
    }

    /// True if no flag restricts the runs. Then many of them together must reach all marks.
    pub(super) fn is_unrestricted(&self) -> bool {
        let is_whole = self.without.is_empty() && self.only.is_none();
        let has_all_clients = self.clients.is_none() && self.operations.is_none();
        self.profile == Profile::All && self.nodes.is_none() && is_whole && has_all_clients
    }
}

impl FromStr for Profile {
    type Err = UnknownName;

    fn from_str(text: &str) -> Result<Self, UnknownName> {
        if text == "all" {
            return Ok(Self::All);
        }
        Scenario::of_profile(text).map(|(scenario, kind)| Self::Only(scenario, kind))
    }
}

impl FromStr for Only {
    type Err = NoIncident;

    fn from_str(text: &str) -> Result<Self, NoIncident> {
        if text == "none" {
            return Ok(Self(Kept::Only([].into())));
        }
        let incidents: Result<_, _> = text.split(',').map(str::parse::<Incident>).collect();
        incidents.map(|incidents| Self(Kept::Only(incidents)))
    }
}

/// The default of `--faults-for`.
const FAULTS_FOR: u64 = 10;
