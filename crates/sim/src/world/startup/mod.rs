//! The evidence from which production's `Startup` decides, and the rules for its decisions.
//!
//! | Module | Simulates or checks |
//! |---|---|
//! | [`backup_link`] | a starting member's connection to the continuous backup |
//! | [`holds`] | that no member serves data that its backup contradicts |
//! | [`unmanaged`] | the inquiries and the backup of unmanaged members |
//! | [`facts`] | that those members are refused exactly if they could know of a loss |

pub(super) mod backup_link;
pub(super) mod facts;
pub(super) mod holds;
pub(super) mod unmanaged;
