//! The situations in which a checker accepts what it otherwise reports. They are counted, so that an exemption
//! that hides too much can be noticed. `docs/internals/simulator.md` explains each one.

use crate::name::named_enum;

named_enum! {
    /// A reason for which a checker has not applied its rule.
    pub(crate) enum Exemption;

    /// All of them, in the order of their declaration.
    pub(crate) const ALL = [
        /// G1: a second cluster committed an entry after an operator's mistake or a recovery had allowed that.
        ForkedCluster,
        /// G3: a member applied another entry in place of one that an old copy had rolled back.
        RolledBackEntry,
        /// G3: a member reported a loss that an old copy explains.
        ReportedRollback,
        /// G3: the final state lacks a write because of such a rollback.
        RolledBackWrite,
        /// G17: a recovery lost a write because of such a rollback.
        RolledBackSource,
        /// G17: a recovery lost a write that no reachable source knew to be committed (paper, figure 8).
        UndecidableConflict,
        /// A run of managed members ended early, because an old copy had caused a violation of G1 or G3.
        UndetectedOldCopy,
        /// Raft's invariants and linearizability were not checked to the end of a run with a second history.
        SecondHistory,
        /// The same for a run in which a member took part after an undetected loss of data.
        UndetectedDataLoss,
        /// D2: the history of such a run was not linearizable, and the loss was reported or undetectable.
        ExcusedHistory,
        /// B1: a write in a harmed bucket was reported as safe, with a finding or before one was due.
        HarmedBucket,
        /// B1: a write was reported as safe, although a flipped bit that only `verify` finds prevents its restore.
        HiddenCorruption,
        /// B3: a restore by time was inexact after a majority of the clocks had been wrong.
        WrongClocks,
    ];
}
