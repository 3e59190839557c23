//! Pages by HTTP for people, probes and browsers.

pub(crate) mod http;
pub(crate) mod probes;
pub(crate) mod verdict;
pub(crate) mod web;
