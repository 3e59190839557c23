//! The sequences of steps that involve several components.
//!
//! Delivering an input may run a turn immediately, and a disk error in that turn stops the process. A sequence must
//! therefore look its process up again after each delivery.

mod faults;
mod process;
mod requests;
mod settle;
mod snapshots;
mod startup;
mod storage;
mod turn;
