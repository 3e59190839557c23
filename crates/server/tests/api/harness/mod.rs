//! Servers that run in this process, and clients for them.

mod checks;
mod client;
mod cluster;
mod entry_points;
mod requests;

pub(crate) use self::checks::*;
pub(crate) use self::client::*;
pub(crate) use self::cluster::*;
pub(crate) use self::entry_points::*;
pub(crate) use self::requests::*;
