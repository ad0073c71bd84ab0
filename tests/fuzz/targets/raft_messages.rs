#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ratequeue_raft::fuzz::messages(bytes));
