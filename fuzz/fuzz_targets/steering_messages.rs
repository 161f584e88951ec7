#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| dfnode_cluster::fuzzing::messages(bytes));
