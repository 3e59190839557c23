//! The way of a request to the service that answers it.

pub(crate) mod call;
pub(crate) mod deadline;
mod first_key;
pub(crate) mod headers;
pub(crate) mod read_filter;
pub(crate) mod request_router;
pub(crate) mod rpc;
