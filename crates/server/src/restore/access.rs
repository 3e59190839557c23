//! The hook through which a restore gets other users and roles than those in the restored data.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use quorate_kv::AccessList;

/// Computes the users and roles of a new cluster from those in the restored data.
#[derive(Clone)]
pub struct AccessRule(Arc<dyn Fn(AccessList) -> AccessList + Send + Sync + RefUnwindSafe>);

impl AccessRule {
    /// Creates a rule. It must have the same result on all members of the new cluster.
    pub fn new(rule: impl Fn(AccessList) -> AccessList + Send + Sync + RefUnwindSafe + 'static) -> Self {
        Self(Arc::new(rule))
    }

    /// Returns the rule that restores the users and roles with the data.
    #[must_use]
    pub fn restored() -> Self {
        Self::new(|restored| restored)
    }

    /// Returns the rule for a recovery's build context, which is an encoded list or is empty.
    pub(crate) fn of_context(context: &[u8]) -> Result<Self, &'static str> {
        if context.is_empty() {
            return Ok(Self::restored());
        }
        let list =
            AccessList::decode(context).ok_or("cannot decode the users and roles of the new cluster")?;
        Ok(Self::new(move |_restored| list.clone()))
    }

    pub(crate) fn apply(&self, restored: AccessList) -> AccessList {
        (self.0)(restored)
    }
}

impl fmt::Debug for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessRule(..)")
    }
}
