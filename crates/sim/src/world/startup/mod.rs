//! The evidence from which production's `Startup` decides, and the rules for its decisions.
//!
//! | Module | Simulates or checks |
//! |---|---|
//! | [`backup_link`] | a starting member's connection to the continuous backup |
//! | [`holds`] | that no member serves data that its backup contradicts |

pub(super) mod backup_link;
pub(super) mod holds;
