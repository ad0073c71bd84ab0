#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ratequeue::fuzz::cluster_file(bytes));
