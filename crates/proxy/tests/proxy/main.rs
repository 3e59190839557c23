//! Tests of the proxy with mock backends on the loopback interface.

#![cfg(test)]

mod fixture;
mod forwarding;
mod state;
