//! Flags, files, directories and ports that keep a node from starting. Each error says how to fix
//! the problem.
//!
//! The exit code is 2 for an invalid flag or cluster file, and 78 (`EX_CONFIG`) for a data
//! directory that the node must not use.

use std::fs;
use std::path::Path;
use std::process::Output;

use crate::harness::{Node, Start, TestDir, bare_client, concurrency, run};

/// Asserts the exit code, that stderr contains `expected` and no panic, and that stdout is empty.
#[track_caller]
fn assert_failed(output: &Output, code: i32, expected: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(output.stdout.is_empty(), "{}", String::from_utf8_lossy(&output.stdout));
    for fragment in expected {
        assert!(stderr.contains(fragment), "stderr must contain {fragment:?}: {stderr}");
    }
    assert!(!stderr.contains("panicked"), "{stderr}");
}

/// Runs `ratequeue dev` on the data directory `data`, until it exits.
async fn run_dev(data: &Path) -> Output {
    run(&["dev", "--http", "127.0.0.1:0", "--data", data.to_str().unwrap()], &[]).await
}

#[tokio::test]
async fn a_foreign_directory_is_rejected_and_left_unchanged() {
    let dir = TestDir::new();
    dir.file("photos/holiday.jpg", "not ours");
    let photos = dir.path().join("photos");
    assert_failed(
        &run_dev(&photos).await,
        78,
        &["photos", "holiday.jpg", "is not a RateQueue data directory", "empty directory"],
    );
    let entries: Vec<_> =
        fs::read_dir(&photos).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(entries, ["holiday.jpg"], "the node must not write to the directory");
}

#[tokio::test]
async fn rejects_a_file_as_the_data_directory() {
    let dir = TestDir::new();
    let file = dir.file("data", "x");
    let output = run_dev(&file).await;
    assert!(matches!(output.status.code(), Some(1 | 78)), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("data"), "{output:?}");
    assert_eq!(fs::read_to_string(file).unwrap(), "x");
}

#[tokio::test]
async fn a_locked_directory_names_the_process_that_uses_it() {
    let node = Node::start().await;
    let pid = node.pid().to_string();
    assert_failed(
        &run_dev(node.data()).await,
        78,
        &["in use by another process", &pid, "Stop that process"],
    );
    node.client.get("/readyz").await.is(200);
}

#[tokio::test]
async fn rejects_a_corrupt_identity_file() {
    let mut node = Node::start().await;
    node.stop().await;
    let path = node.data().join("identity.json");
    let valid = fs::read_to_string(&path).unwrap();
    let advice = "replace-node";

    let format = format!("\"format\": {}", ratequeue_storage::FORMAT_MAX);
    for (corrupt, expected) in [
        (valid.replace("\"node\": 1", "\"node\": 2"), &["identity.json", "checksum", advice][..]),
        (valid[..valid.len() / 2].to_owned(), &["identity.json", "cannot be read", advice]),
        (String::new(), &["identity.json", "cannot be read", advice]),
        ("[]".to_owned(), &["identity.json", "cannot be read", advice]),
        (valid.replace(&format, "\"format\": 99"), &["format 99", "newer version"]),
    ] {
        assert_ne!(corrupt, valid, "the test case must modify the file");
        fs::write(&path, corrupt).unwrap();
        assert_failed(&run_dev(node.data()).await, 78, expected);
    }

    fs::remove_file(&path).unwrap();
    assert_failed(&run_dev(node.data()).await, 78, &["identity.json is missing", advice]);
    fs::write(&path, &valid).unwrap();
    node.start_again().await;
}

#[tokio::test]
async fn rejects_a_purged_log_without_its_checkpoints() {
    let mut node = Node::start().await;
    // Each request for a copy of the group writes a checkpoint. The log is then purged up to the
    // previous checkpoint.
    let copy = format!("{}/v1/cluster/groups/local/copy", node.url());
    for name in ["a", "b", "c", "d", "e"] {
        node.client.create(name, concurrency(1)).await;
        let copied = bare_client().get(&copy).send().await.unwrap();
        copied.error_for_status().unwrap().bytes().await.unwrap();
    }
    node.stop().await;

    // Overwrite both checkpoints of the local group with zeros.
    for slot in ["local.0", "local.1"] {
        let path = node.data().join("state/slots").join(slot).join("db");
        fs::write(&path, vec![0; fs::read(&path).unwrap().len()]).unwrap();
    }
    assert_failed(
        &run_dev(node.data()).await,
        78,
        &["no checkpoint can be read", "replace-node", "backup"],
    );
}

#[tokio::test]
async fn rejects_the_directory_of_another_node() {
    let mut node = Node::start().await;
    node.stop().await;
    let file = node.test_dir().file("cluster.toml", &cluster_file("other", 1));
    let args = [
        "node",
        "--cluster",
        file.to_str().unwrap(),
        "--id",
        "1",
        // The node binds before it opens the directory, and `make run` may be using port 7600.
        "--http",
        "127.0.0.1:0",
        "--data",
        node.data().to_str().unwrap(),
    ];
    assert_failed(&run(&args, &[]).await, 78, &["belongs to another node", "'dev'", "'other'"]);
    node.start_again().await;
}

#[tokio::test]
async fn a_port_in_use_is_reported_with_the_flag_to_change() {
    let node = Node::start().await;
    let dir = TestDir::new();
    let (address, data) = (node.client.address(), dir.path().join("data"));
    let output = run(&["dev", "--http", &address, "--data", data.to_str().unwrap()], &[]).await;
    assert_failed(&output, 1, &[&address, "in use", "--http"]);
    assert!(!data.exists(), "the data directory must not be created");
}

#[tokio::test]
async fn rejects_invalid_flags() {
    for (args, expected) in [
        (&["dev", "--prot", "1"][..], &["--prot"][..]),
        (&["dev", "--http", "nowhere"], &["--http", "nowhere", "host:port"]),
        (&["dev", "--http", "*:7600"], &["--http", "not a host name"]),
        (&["dev", "--http", "fd00::7:7600"], &["--http", "[fd00::7]:7600"]),
        (&["dev", "--advertise", "0.0.0.0"], &["--advertise", "every interface"]),
        (&["node", "--advertise-http", "node-1:0"], &["--advertise-http", "1 to 65535"]),
        (&["node", "--advertise-peer", "[::]:7700"], &["--advertise-peer", "every interface"]),
        (&["dev", "--http", "127.0.0.1:70000"], &["--http"]),
        (&["dev", "--data"], &["--data"]),
        (&["dev", "--metrics-pin", "a,b c"], &["--metrics-pin", "' '", "A-Z a-z 0-9"]),
        (&["dev", "extra"], &["extra"]),
        (&["dev", "--http", ":0"], &["--http :0", "plain text", "--certs", "--insecure"]),
        (&["dev", "--certs", "/nowhere"], &["/nowhere", "`ratequeue cert`"]),
        (&["dev", "--tls-cert", "x"], &["--tls-key"]),
        (&["deev"], &["deev", "dev"]),
        (&["node"], &["--cluster", "--data"]),
        (
            &["node", "--cluster", "cluster-configs/one-region.toml", "--data", "none"],
            &["no node with this machine's host name", "--id", "[1, 2, 3]"],
        ),
        (&["node", "--cluster", "x", "--id", "one", "--data", "y"], &["--id", "one"]),
        (&["acquire"], &["RESOURCE"]),
        (&["acquire", "r"], &["CMD"]),
        (&["acquire", "r", "--wait", "5", "--", "true"], &["--wait", "unit"]),
        (&["acquire", "r", "--wait", "32d", "--", "true"], &["--wait", "31d"]),
        (&["acquire", "r", "--load", "-1", "--", "true"], &["-1"]),
        (&["acquire", "r", "--load", "x", "--", "true"], &["--load", "an integer"]),
        (&["acquire", "r", "--priority", "10", "--", "true"], &["--priority", "0..=9"]),
        (
            &["acquire", "r", "--url", "ftp://x", "--", "true"],
            &["ftp://x", "http://127.0.0.1:7600"],
        ),
        (&["resource", "apply"], &["FILE"]),
        (&["completions", "tcsh"], &["tcsh", "bash"]),
    ] {
        // `acquire` reports usage errors with 64, because lower codes belong to the command that it
        // runs.
        let code = if args[0] == "acquire" { 64 } else { 2 };
        assert_failed(&run(args, &[]).await, code, expected);
    }

    let pinned = (0..101).map(|n| format!("r{n}")).collect::<Vec<_>>().join(",");
    let too_many = run(&["dev"], &[("RATEQUEUE_METRICS_PIN", &pinned)]).await;
    assert_failed(&too_many, 2, &["--metrics-pin", "101", "at most 100"]);
    assert_failed(&run(&["dev"], &[("RATEQUEUE_HTTP", "nowhere")]).await, 2, &["nowhere"]);
    assert_failed(
        &run(&["dev", "--http", "127.0.0.1:0"], &[("RATEQUEUE_LOG", "a=b=c")]).await,
        2,
        &["RATEQUEUE_LOG", "a=b=c"],
    );
}

/// Returns the text of a valid cluster file with one node.
fn cluster_file(name: &str, id: u64) -> String {
    format!(
        "name = '{name}'\n[regions.local]\nnodes = [ {{ id = {id}, http = '127.0.0.1:7600', peer = '127.0.0.1:7700' }} ]\n"
    )
}

#[tokio::test]
async fn rejects_invalid_cluster_files() {
    let dir = TestDir::new();
    let valid = cluster_file("demo", 1);
    for (text, expected) in [
        (valid.replace("nodes", "nodse"), &["line 3", "nodse", "`nodes`"][..]),
        (valid.replace("peer", "pear"), &["line 3", "pear", "`id`, `http`, `peer`"]),
        (valid.replace("name", "nmae"), &["line 1", "nmae", "`name`", "`regions`"]),
        (valid.replace("127.0.0.1:7600", "nowhere"), &["line 3", "nowhere", "host:port"]),
        (
            valid.replace("127.0.0.1:7600", "0.0.0.0:7600"),
            &["line 3", "0.0.0.0", "every interface"],
        ),
        (valid.replace("127.0.0.1:7700", "node_1:7700"), &["line 3", "node_1", "host name"]),
        (valid.replace("7700", "0"), &["line 3", "1 to 65535"]),
        (valid.replace("id = 1", "id = 'one'"), &["line 3", "id"]),
        (valid.replace("demo", "Demo"), &["name", "a-z 0-9 -"]),
        (valid.replace("id = 1", "id = 0"), &["id 0", "local"]),
        (valid.replace("7700", "7600"), &["127.0.0.1:7600", "twice"]),
        (valid.replace("local", "global"), &["global"]),
        (valid.replace("id = 1", "id = 2"), &["no node 1", "[2]"]),
        (format!("{valid}[global]\nvoters = 1\n"), &["line 5", "voters", "voters_per_region"]),
        ("name = 'demo'\nregions = {}\n".to_owned(), &["regions"]),
        (valid.replace(']', ""), &["line"]),
        (String::new(), &["name"]),
    ] {
        assert_ne!(text, valid, "the test case must modify the file");
        let file = dir.file("cluster.toml", &text);
        let data = dir.path().join("data");
        let args = [
            "node",
            "--cluster",
            file.to_str().unwrap(),
            "--id",
            "1",
            "--data",
            data.to_str().unwrap(),
        ];
        assert_failed(&run(&args, &[]).await, 2, &[&["cluster.toml"], expected].concat());
        assert!(!data.exists(), "the data directory must not be created");
    }

    let args = ["node", "--cluster", "/nowhere/cluster.toml", "--id", "1", "--data", "x"];
    assert_failed(&run(&args, &[]).await, 2, &["/nowhere/cluster.toml", "cannot be read"]);
}

#[tokio::test]
async fn starts_in_a_directory_left_by_an_interrupted_first_start() {
    let start = Start::dev();
    fs::create_dir_all(start.data.join("lost+found")).unwrap();
    fs::write(start.data.join("lock"), "12345\n").unwrap();
    fs::write(start.data.join("identity.tmp"), "{").unwrap();
    start.run().await;
}
