//! The names and the contents of the objects of a continuous backup. What is accepted is written as it was read.
//!
//! The input is one name, and also the contents of one object. The envelope and its checksum are made for it.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| quorate_archive::fuzzing::decode(data));
