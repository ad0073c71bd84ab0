//! Slows a node's request thread, so that a small load overloads it.

use std::path::Path;
use std::process::Command;

/// Returns the environment of a node whose only request thread needs 10 ms to read a POST. The file
/// `slowdown` in `dir` has the settings and the counters of `slowdown.c`.
pub fn slowdown(dir: &Path) -> [(&'static str, String); 3] {
    let [library, settings] = ["slowdown.so", "slowdown"].map(|it| dir.join(it));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/availability/overload/slowdown.c");
    let built = Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status();
    assert!(built.unwrap().success());
    std::fs::write(&settings, [0, 10, 0, 0].map(u32::to_ne_bytes).concat()).unwrap();
    [
        ("LD_PRELOAD", library.display().to_string()),
        ("SLOWDOWN_FILE", settings.display().to_string()),
        ("TOKIO_WORKER_THREADS", "1".to_owned()),
    ]
}
