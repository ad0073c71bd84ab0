//! Backups of a single node: streaming a backup, backing up the data directory of a stopped node,
//! and restoring a backup for `ratequeue dev`.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::Path;
use std::process::Output;

use ratequeue_test_clock::simulate;
use rustix::fs::{CWD, Mode, mkfifoat};
use serde_json::json;

use crate::harness::{
    Node, Start, TestDir, concurrency, eventually, large_limits, ratequeue_command, run,
};

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Asserts the exit code, and that stderr contains `expected_stderr`. Code 1 is a general failure,
/// 2 is invalid usage, and 78 is data that cannot be used.
#[track_caller]
fn assert_exit(output: &Output, code: i32, expected_stderr: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(expected_stderr), "{stderr}");
}

async fn back_up(node: &Node, to: &str) -> Output {
    run(&["backup", "--url", &node.url(), "--to", to], &[]).await
}

/// Asserts that `bytes` is a valid backup of one resource with no trailing data: it verifies, but
/// fails to verify without its last byte.
async fn assert_backup(bytes: &[u8]) {
    let dir = TestDir::new();
    let file = dir.path().join("backup");
    for (length, is_valid) in [(bytes.len(), true), (bytes.len() - 1, false)] {
        fs::write(&file, &bytes[..length]).unwrap();
        let mut verify = ratequeue_command();
        verify.args(["verify", "--backup", "-"]).stdin(File::open(&file).unwrap());
        let output = verify.output().await.unwrap();
        assert_eq!(output.status.success(), is_valid, "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 resources"), "{output:?}");
    }
}

#[tokio::test]
async fn a_backup_streams_and_never_changes_the_type_of_its_destination() {
    let node = Node::start().await;
    node.client.create("r", concurrency(1)).await;
    let path_of = |name| node.test_dir().path().join(name);

    // The backup goes to stdout, and the summary of its two Raft groups to stderr.
    for to in ["-", "/dev/stdout"] {
        let output = back_up(&node, to).await;
        assert_exit(&output, 0, "groups local global");
        assert_backup(&output.stdout).await;
    }

    // A named pipe stays a pipe.
    let pipe = path_of("pipe");
    mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    let (output, received) = tokio::join!(back_up(&node, path_str(&pipe)), tokio::fs::read(&pipe));
    assert_exit(&output, 0, "");
    assert_backup(&received.unwrap()).await;
    assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());

    // A symbolic link stays a link. Its target is missing at first, and exists the second time.
    symlink("target", path_of("link")).unwrap();
    for _ in 0..2 {
        assert_exit(&back_up(&node, path_str(&path_of("link"))).await, 0, "");
        assert!(path_of("link").is_symlink());
        assert_backup(&fs::read(path_of("target")).unwrap()).await;
    }

    // A directory and a full disk are errors.
    assert_exit(&back_up(&node, path_str(node.test_dir().path())).await, 1, "is a directory");
    let mut to_full_disk = ratequeue_command();
    to_full_disk.args(["backup", "--url", &node.url(), "--to", "-"]);
    let status =
        to_full_disk.stdout(File::create("/dev/full").unwrap()).spawn().unwrap().wait().await;
    assert_eq!(status.unwrap().code(), Some(1));
}

#[tokio::test]
async fn dev_starts_from_a_backup_restored_through_a_pipe_without_a_cluster_file() {
    let node = Node::start().await;
    node.client.create("r", concurrency(2)).await;
    let lease_before_backup = node.client.granted("r", json!({"ttl_ms": 600_000})).await;

    let (pipe, start) = (node.test_dir().path().join("pipe"), Start::dev());
    mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    let restore = ["restore", "--from", path_str(&pipe), "--data", path_str(&start.data)];
    let (written, restored) = tokio::join!(back_up(&node, path_str(&pipe)), run(&restore, &[]));
    assert_exit(&written, 0, "");
    assert_exit(&restored, 0, "");
    let lease_after_backup = node.client.granted("r", json!({})).await;

    let restored = start.run().await;
    assert_eq!(restored.client.lease(&lease_before_backup.id()).await.is(200).str("state"), "held");
    let lease_after_restore = restored.client.granted("r", json!({})).await;
    assert!(lease_after_restore.u64("fencing_token") > lease_after_backup.u64("fencing_token"));
}

/// Restores a backup of `node` into a new `dev` node.
async fn restored_from(node: &Node) -> Node {
    let (file, start) = (node.test_dir().path().join("backup"), Start::dev());
    assert_exit(&back_up(node, path_str(&file)).await, 0, "");
    let restore = ["restore", "--from", path_str(&file), "--data", path_str(&start.data)];
    assert_exit(&run(&restore, &[]).await, 0, "");
    start.run().await
}

async fn usage(node: &Node, flags: &[&str]) -> Output {
    run(&[&["usage", "--url", &node.url()], flags].concat(), &[]).await
}

#[tokio::test]
async fn a_restore_fails_the_usage_reports_of_its_days_and_of_no_others() {
    let node = Node::start().await;
    assert_exit(&usage(&node, &[]).await, 0, "");
    let restored = restored_from(&node).await;

    let gap = "the cluster was restored from a backup of 20";
    for query in ["period=day", "period=month", "period=auto", "placement=local"] {
        restored.client.get(&format!("/v1/usage?from=2020-01-01&{query}")).await.warns(&[gap]);
    }
    let failed = usage(&restored, &["--from", "2020-01"]).await;
    assert_exit(&failed, 1, gap);
    assert!(!String::from_utf8_lossy(&failed.stderr).contains("--by lane"), "{failed:?}");
    for flags in [&["--to", "2020-01"][..], &["--from", "2999-01"], &["--allow-partial"]] {
        assert_exit(&usage(&restored, flags).await, 0, "");
    }
}

#[tokio::test]
async fn dev_rejects_a_backup_of_another_region() {
    let dir = TestDir::new();
    let nodes = r#"nodes = [{ id = 1, http = "127.0.0.1:1", peer = "127.0.0.1:2" }]"#;
    let file = dir.file("eu.toml", &format!("name = \"one\"\n[regions.eu]\n{nodes}\n"));
    let this_node = ["--cluster", path_str(&file), "--id", "1"];
    let mut node = Start::with(&[&["node"][..], &this_node].concat()).run().await;
    node.stop().await;
    let (backup, data) = (dir.path().join("backup"), dir.path().join("data"));
    assert_exit(
        &run(&["backup", "--data", path_str(node.data()), "--to", path_str(&backup)], &[]).await,
        0,
        "",
    );

    // The restore needs the cluster file, and `dev` rejects the restored directory.
    let restore = ["restore", "--from", path_str(&backup), "--data", path_str(&data)];
    assert_exit(&run(&restore, &[]).await, 2, "pass a cluster file with that region");
    assert_exit(&run(&[&restore[..], &this_node].concat(), &[]).await, 0, "");
    let dev = ["dev", "--http", "127.0.0.1:0", "--data", path_str(&data)];
    assert_exit(&run(&dev, &[]).await, 78, "a backup with region eu");

    // An endless input that is not a backup is rejected too.
    let endless = ["restore", "--from", "/dev/zero", "--data", path_str(&data)];
    assert_exit(&run(&endless, &[]).await, 78, "/dev/zero: not a backup");
}

/// The catalog is the list of resource names in the global Raft group. A resource itself is stored
/// in its region's group, whose log can be ahead.
#[tokio::test]
async fn an_offline_backup_keeps_resources_that_the_catalog_has_not_seen() {
    let mut node = Node::start().await;
    node.client.create("early", concurrency(1)).await;
    node.kill().await;
    let (log, earlier_log) =
        (node.data().join("log/global"), node.test_dir().path().join("earlier"));
    let copied = std::process::Command::new("cp").arg("-a").args([&log, &earlier_log]).status();
    assert!(copied.unwrap().success());
    node.start_again().await;
    node.client.create("late", concurrency(1)).await;
    let lease = node.client.granted("late", json!({"ttl_ms": 600_000})).await;
    node.kill().await;

    // Put the earlier log of the global group back, to simulate a node that lags only in that
    // group.
    fs::remove_dir_all(&log).unwrap();
    fs::rename(&earlier_log, &log).unwrap();
    fs::remove_dir_all(node.data().join("state")).unwrap();
    let (backup, start) = (node.test_dir().path().join("backup"), Start::dev());
    assert_exit(
        &run(&["backup", "--data", path_str(node.data()), "--to", path_str(&backup)], &[]).await,
        0,
        "",
    );
    assert_exit(
        &run(&["restore", "--from", path_str(&backup), "--data", path_str(&start.data)], &[]).await,
        0,
        "",
    );

    let restored = start.run().await;
    restored.client.get("/v1/resources/early").await.is(200);
    assert_eq!(restored.client.lease(&lease.id()).await.is(200).str("state"), "held");
    restored.client.acquire("late", json!({})).await.is(429);
}

#[tokio::test]
async fn an_offline_backup_salvages_a_corrupt_log_and_leaves_it_unchanged() {
    let mut node = Node::start().await;
    node.client.create("r", concurrency(10)).await;
    let backup = node.test_dir().path().join("backup");
    let mut leases = Vec::new();
    for job in 0..6 {
        let body = json!({"ttl_ms": 600_000, "metadata": {"job": format!("job-{job}")}});
        leases.push(node.client.granted("r", body).await);
        if job == 1 {
            assert_exit(&back_up(&node, path_str(&backup)).await, 0, "");
        }
    }
    node.kill().await;

    // Corrupt the log entries of jobs 0 and 4. The backup after job 1 wrote a checkpoint, which
    // covers the first of them, but not the second. So only jobs 0 to 3 can be salvaged.
    for file in fs::read_dir(node.data().join("log/local/wal")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        for job in [b"job-0", b"job-4"] {
            if let Some(position) = bytes.windows(job.len()).position(|found| found == job) {
                bytes[position] ^= 1;
            }
        }
        fs::write(path, bytes).unwrap();
    }
    let archive_data_dir = || {
        let mut tar = std::process::Command::new("tar");
        let archive = tar.args(["-cf", "-", "-C", path_str(node.data()), "."]).output().unwrap();
        assert!(archive.status.success(), "{archive:?}");
        archive.stdout
    };
    let before = archive_data_dir();
    let args =
        ["backup", "--data", path_str(node.data()), "--to", path_str(&backup), "--allow-partial"];
    // `args[..5]` omits `--allow-partial`.
    assert_exit(&run(&args[..5], &[]).await, 78, "still readable, add --allow-partial");
    let salvaged = format!("salvaged group local up to entry {};", leases[4].log_index() - 1);
    assert_exit(&run(&args, &[]).await, 0, &salvaged);
    assert!(archive_data_dir() == before, "the backup modified the data directory");

    let start = Start::dev();
    let args = ["restore", "--from", path_str(&backup), "--data", path_str(&start.data)];
    assert_exit(&run(&args, &[]).await, 0, "");
    let restored = start.run().await;
    for (job, lease) in leases.iter().enumerate() {
        restored.client.lease(&lease.id()).await.is(if job < 4 { 200 } else { 404 });
    }
}

#[tokio::test]
async fn an_offline_backup_continues_after_an_unreadable_sector() {
    let mut node = Node::start().await;
    node.client.create("r", concurrency(100)).await;
    let (backup, shim) =
        (node.test_dir().path().join("backup"), node.test_dir().path().join("shim.so"));
    let mut leases = Vec::new();
    for job in 0..60 {
        let metadata = json!({"job": format!("job-{job}-{}", "x".repeat(200))});
        leases
            .push(node.client.granted("r", json!({"ttl_ms": 600_000, "metadata": metadata})).await);
        if job == 50 {
            assert_exit(&back_up(&node, path_str(&backup)).await, 0, "");
        }
    }
    node.kill().await;

    // Make the sector with the log entry of job 25 unreadable, by preloading `bad_sector.c`. The
    // backup after job 50 wrote a checkpoint that covers it. Later leases are only in the log.
    let mut files = fs::read_dir(node.data().join("log/local/wal")).unwrap();
    let with_offset = |file: std::io::Result<fs::DirEntry>| {
        let path = file.unwrap().path();
        let position = fs::read(&path).unwrap().windows(7).position(|found| found == b"job-25-")?;
        // Round down to the start of a 512-byte sector.
        Some((path, (position / 512 * 512).to_string()))
    };
    let (file, offset) = files.find_map(with_offset).unwrap();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/bad_sector.c");
    let mut cc = std::process::Command::new("cc");
    assert!(
        cc.args(["-shared", "-fPIC", "-o", path_str(&shim), source]).status().unwrap().success()
    );

    let env =
        [("LD_PRELOAD", path_str(&shim)), ("BAD_FILE", path_str(&file)), ("BAD_OFFSET", &offset)];
    let args =
        ["backup", "--data", path_str(node.data()), "--to", path_str(&backup), "--allow-partial"];
    // `args[..5]` omits `--allow-partial`.
    let strict = run(&args[..5], &env).await;
    assert_exit(&strict, 1, &format!("{}: Input/output error", path_str(&file)));
    assert_exit(&strict, 1, "add --allow-partial");
    // The kernel reads whole pages, so the bad sector makes 4,096 bytes unreadable.
    assert_exit(
        &run(&args, &env).await,
        0,
        &format!("{}: 4096 bytes are unreadable", path_str(&file)),
    );

    let start = Start::dev();
    let args = ["restore", "--from", path_str(&backup), "--data", path_str(&start.data)];
    assert_exit(&run(&args, &[]).await, 0, "");
    assert_eq!(start.run().await.client.leases("r", "held").await.len(), leases.len());
}

#[tokio::test]
async fn leftovers_of_a_process_with_the_same_pid_do_not_block_an_offline_backup() {
    let mut node = Node::start().await;
    node.kill().await;
    // `exec` keeps the shell's pid (`$$`), so the backup finds temporary files with its own pid.
    let script = r#"mkdir .ratequeue-copy-$$-0 && touch backup.$$.tmp && exec "$@""#;
    let backup = ["backup", "--data", path_str(node.data()), "--to", "backup"];
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", script, "sh", env!("CARGO_BIN_EXE_ratequeue")]).args(backup);
    assert_exit(&shell.current_dir(node.test_dir().path()).output().await.unwrap(), 0, "");

    // The backup has removed its own temporary directory, so only the leftover remains.
    let names =
        fs::read_dir(node.test_dir().path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().contains("ratequeue-copy")).count(), 1);
}

#[tokio::test]
async fn an_offline_backup_rejects_directories_of_different_clusters() {
    let (mut first, mut second) = tokio::join!(Node::start(), Node::start());
    tokio::join!(first.kill(), second.kill());
    let to = first.test_dir().path().join("backup");
    let args = [
        "backup",
        "--data",
        path_str(first.data()),
        "--data",
        path_str(second.data()),
        "--to",
        path_str(&to),
    ];
    assert_exit(&run(&args, &[]).await, 2, "belong to different clusters");
    assert!(!to.exists());
}

/// A block is capacity that a node has reserved for fast grants. The restored node cannot know how
/// much of it was used after the backup, so it writes the block off: it charges all of it.
#[tokio::test]
async fn a_restored_block_stays_reserved_until_it_is_written_off() {
    simulate!();
    let node = Node::start().await;
    node.client.create_fast("r", large_limits()).await;
    let fast_lease = node
        .client
        .acquire_until_fast_with_refunds("r", json!({"load": 5, "ttl_ms": 600_000}))
        .await;
    node.client.lease(&fast_lease.id()).await.is(200);
    let (backup, start) = (node.test_dir().path().join("backup"), Start::dev());
    assert_exit(&back_up(&node, path_str(&backup)).await, 0, "");
    let restore = ["restore", "--from", path_str(&backup), "--data", path_str(&start.data)];
    assert_exit(&run(&restore, &[]).await, 0, "");

    let restored = start.run().await;
    let client = &restored.client;
    assert_eq!(client.lease(&fast_lease.id()).await.is(200).body["fast"], true);
    let before = client.stats("r").await;
    let after = eventually("the blocks are written off", || async {
        Some(client.stats("r").await).filter(|stats| stats["limits"]["units"]["reserved"] == 0)
    })
    .await;

    // The units are charged instead of freed, and the slots stay reserved for the TTL.
    assert!(after["limits"]["units"]["used"].as_u64() > Some(5), "{after}");
    assert_eq!(after["limits"]["units"]["remaining"], before["limits"]["units"]["remaining"]);
    assert!(after["limits"]["slots"]["reserved"].as_u64() > Some(0), "{after}");
    let metric_line =
        format!("ratequeue_blocks_written_off_total{{resource=\"r\"}} {}\n", after["blocks"]);
    eventually(&metric_line, || async {
        client.get("/metrics").await.text.contains(&metric_line).then_some(())
    })
    .await;
    let lease_after_restore = client.acquire_until_fast_with_refunds("r", json!({})).await;
    assert!(lease_after_restore.u64("fencing_token") > fast_lease.u64("fencing_token"));
}
