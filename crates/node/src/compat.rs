//! Deprecated items that earlier releases made public.

use std::sync::Arc;

use crate::application::supervisor::Notices;
use crate::apply::{Applier, Respond};
use crate::contract::Machine;
use crate::startup::Start;

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// The notices of the machine's supervisor. `None` if it has none.
    #[deprecated(since = "0.2.2", note = "pass `Applier::supervisor` to `Notices::of`")]
    pub fn notices(&mut self) -> Option<Arc<Notices>> {
        self.supervisor().and_then(Notices::of)
    }
}

impl Start {
    /// Deprecated alias for [`Self::Bootstrap`].
    #[deprecated(since = "0.2.0", note = "renamed to `Bootstrap`")]
    #[allow(non_upper_case_globals)]
    pub const Found: Self = Self::Bootstrap;
}
