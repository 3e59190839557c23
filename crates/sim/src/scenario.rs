//! The scenarios of runs: the ordinary one, those in which time, bandwidth or space are short, and managed members.

use crate::name::UnknownName;
use crate::profile::{Kind, Options};
use crate::run::run_wired;
use crate::shrink::{Smallest, shrink_wired};
use crate::soak::Verdict;
use crate::world::Wiring;

/// The setting of a run. All but [`Self::Ordinary`] choose their faults themselves, whatever [`Options::kind`] is,
/// and check the rules of [`crate::ServiceRule`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// The faults of a [`Kind`].
    #[default]
    Ordinary,
    /// Faults last for seconds, and each member must serve whenever it can. The nodes have the timeouts of
    /// production, and the time of the faults is four times [`Options::duration`]. Four faults are harsher:
    ///
    /// - [`DiskStall`](crate::Fault::DiskStall): the disk hangs, also in calls under way, snapshots and starts.
    /// - [`SlowNode`](crate::Fault::SlowNode): each call to the disk takes up to three election timeouts.
    /// - [`Clog`](crate::Fault::Clog): one machine, or each, has so little bandwidth that a large command takes
    ///   several election timeouts.
    /// - [`Blackhole`](crate::Fault::Blackhole): the node crashes when its snapshot arrives, and starts at once.
    Limping,
    /// The keyspace is on small disks, which large values fill. Deleting and compacting must free them.
    Filling,
    /// The processes manage their members from a list, while volumes are lost and lists change. The time of the faults
    /// is four times [`Options::duration`]. Three faults have a meaning of their own:
    ///
    /// - [`Duplicate`](crate::Fault::Duplicate): a second process has the name of a member.
    /// - [`Reconfigure`](crate::Fault::Reconfigure): the list changes, and reaches the processes at different times.
    /// - [`Rot`](crate::Fault::Rot): a directory is damaged beyond repair.
    Healing,
    /// As [`Self::Healing`], and each run has a continuous backup, whose bucket fails, hangs, is emptied, harmed, swapped
    /// or shared with other clusters.
    Backup,
    /// Managed members lose their quorum, all of their data or a whole site, and operators run disaster recoveries,
    /// which are interrupted, repeated and run concurrently. The time of the faults is as in [`Self::Healing`].
    Recovery,
    /// Unmanaged members ask their peers and their backup before each start. Two faults have a meaning of their own:
    ///
    /// - [`LostDirectory`](crate::Fault::LostDirectory): one, two or all members restart with empty directories.
    /// - [`OldCopy`](crate::Fault::OldCopy): all or most members restart on earlier snapshots of their volumes.
    Startup,
}

impl Scenario {
    /// The scenario of a seed when they take turns: one seed in twenty limps. The others take no turn.
    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        match seed % 20 {
            10 => Self::Limping,
            _ => Self::Ordinary,
        }
    }

    /// As [`run`](crate::run()), in this scenario.
    ///
    /// # Errors
    /// If an invariant does not hold.
    pub fn run(self, seed: u64, options: &Options) -> Verdict {
        run_wired(seed, options, (self, Wiring::Sound))
    }

    /// As [`shrink`](crate::shrink()), in this scenario.
    pub fn shrink(
        self,
        seed: u64,
        options: &Options,
        most_runs: u64,
        progress: &mut dyn FnMut(&crate::Failure, u64),
    ) -> Option<Smallest> {
        shrink_wired(seed, options, (self, Wiring::Sound), most_runs, progress)
    }

    /// The scenario and the kind that a profile of the command line names.
    ///
    /// # Errors
    /// If there is no such profile.
    pub fn of_profile(name: &str) -> Result<(Self, Kind), UnknownName> {
        let ordinary = Kind::ALL.map(|kind| (Self::Ordinary, kind));
        let others = [
            Self::Limping,
            Self::Filling,
            Self::Healing,
            Self::Backup,
            Self::Recovery,
            Self::Startup,
        ]
        .map(|scenario| (scenario, Kind::default()));
        let all = || ordinary.into_iter().chain(others);
        let names: Vec<String> = all().map(|(scenario, kind)| scenario.profile(kind)).collect();
        let found = all().zip(&names).find(|(_, known)| *known == name);
        found
            .map(|(profile, _)| profile)
            .ok_or_else(|| UnknownName::new("profile", name, &names))
    }

    /// The name of the profile on the command line.
    pub(crate) fn profile(self, kind: Kind) -> String {
        match self {
            Self::Ordinary => kind.to_string(),
            Self::Limping => "limping".to_owned(),
            Self::Filling => "filling".to_owned(),
            Self::Healing => "healing".to_owned(),
            Self::Backup => "backup".to_owned(),
            Self::Recovery => "recovery".to_owned(),
            Self::Startup => "startup".to_owned(),
        }
    }
}
