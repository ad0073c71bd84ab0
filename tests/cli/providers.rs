//! `resource create`, `set`, `pause` and `resume`, and how commands show provider feedback.

use std::process::{Output, Stdio};

use ratequeue_api::Load;
use ratequeue_api::client::{self, Report};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{assert_exit, assert_stderr, node_with_one_slot, run_cli, run_with_stdin};
use crate::harness::{Node, eventually, ratequeue_command};

async fn cli(node: &Node, line: &str) -> Output {
    run_cli(&node.client, &line.split(' ').collect::<Vec<_>>()).await
}

async fn get_resource(node: &Node, name: &str) -> Value {
    node.client.get(&format!("/v1/resources/{name}")).await.is(200).body.clone()
}

#[tokio::test]
async fn every_preset_is_accepted_and_survives_get_and_apply() {
    let node = Node::start().await;
    let file: Value =
        serde_json::from_str(include_str!("../../sdk/conformance/preset_cases.json")).unwrap();
    for (n, case) in file["cases"].as_array().unwrap().iter().enumerate() {
        let quotas = case["quotas"].as_object().unwrap().iter();
        let flags: String = quotas.map(|(name, quota)| format!(" --{name} {quota}")).collect();
        let preset = case["preset"].as_str().unwrap();
        let output = cli(&node, &format!("resource create r{n} --preset {preset}{flags}")).await;
        // A case without a resource has invalid quotas.
        if case["resource"].is_null() {
            assert_stderr(&output, 2, &["--rpm"]);
            continue;
        }
        assert_eq!(assert_stderr(&output, 0, &[]), "", "a preset must not cause a warning");

        let file = json!({"resources": {format!("r{n}"): case["resource"]}}).to_string();
        let printed = assert_exit(&cli(&node, &format!("resource get r{n} --json")).await, 0);
        for input in [file, printed] {
            let applied = run_with_stdin(&node.client, &["resource", "apply", "-"], &input).await;
            assert_eq!(assert_exit(&applied, 0), format!("r{n}: unchanged\n"));
        }
    }
}

#[tokio::test]
async fn create_makes_per_request_limits_and_rejects_an_existing_name() {
    let node = Node::start().await;
    let created = cli(&node, "resource create p --rate 100/1m --concurrency 8 --max-wait 5m").await;
    assert!(assert_exit(&created, 0).starts_with("p: created\n"));
    let lease = node.client.granted("p", json!({"load": 5000})).await;
    assert_eq!(lease.body["charged"], json!({"rate": 1, "concurrency": 1}));

    assert_stderr(
        &cli(&node, "resource create p --rate 5/s").await,
        1,
        &["already exists", "resource set"],
    );
    let unchanged = get_resource(&node, "p").await;
    assert_eq!(unchanged["limits"]["rate"]["quota"], 100);
    assert_eq!(unchanged["limits"]["rate"]["window_ms"], 60_000);
    assert_eq!(unchanged["queue"]["max_wait_ms"], 300_000);

    // Invalid flags, each with a part of its error. The first case defines no limit.
    for (flags, expected) in [
        ("--json", "--rate"),
        ("--rpm 5 --rate 1/s", "--preset"),
        ("--preset acme --rpm 5", "openai"),
        ("--rate 100", "100/1m"),
        ("--rate 0/s", "100/1m"),
        ("--rate 1/0s", "100/1m"),
        ("--concurrency 0", "--concurrency"),
    ] {
        assert_stderr(&cli(&node, &format!("resource create q {flags}")).await, 2, &[expected]);
    }
}

#[tokio::test]
async fn set_changes_only_the_given_settings() {
    let node = Node::start().await;
    assert_exit(&cli(&node, "resource create r --preset openai --rpm 500 --tpm 90000").await, 0);
    let before = get_resource(&node, "r").await;
    let set = async |settings: &str| cli(&node, &format!("resource set r {settings}")).await;

    let burst = before["limits"]["tpm"]["burst"].as_u64().unwrap();
    assert_eq!(
        assert_exit(&set("tpm.quota=180000").await, 0),
        format!(
            "r: changed\n  limits.tpm.burst: {burst} -> {}\n  limits.tpm.quota: 90000 -> 180000\n",
            burst * 2
        )
    );
    assert_exit(&set("tpm.burst=7").await, 0);
    assert_exit(
        &set("limits.tpm.quota=9 feedback.max_pause_ms=30s queue.max_wait_ms=null").await,
        0,
    );
    assert_exit(&set("rpm=null slots.kind=concurrency slots.quota=2").await, 0);
    let after = get_resource(&node, "r").await;
    assert_eq!(after["limits"]["tpm"]["burst"], 7, "a burst that the user set must be kept");
    assert_eq!(after["feedback"]["max_pause_ms"], 30_000);
    assert_eq!(after["feedback"]["headroom_percent"], before["feedback"]["headroom_percent"]);
    // `null` has restored the default.
    assert_eq!(after["queue"]["max_wait_ms"], 600_000);
    assert_eq!(Vec::from_iter(after["limits"].as_object().unwrap().keys()), ["slots", "tpm"]);

    for (settings, code, expected) in [
        ("tpm.quota", 2, &["KEY=VALUE"][..]),
        ("tpm=5", 2, &["tpm.quota"]),
        ("tpm.qouta=5", 2, &["qouta", "quota"]),
        ("tpm.quota=-1", 2, &["limits.tpm.quota", "-1"]),
        ("tpm.quota=1 tpm=null", 2, &["more than once"]),
        ("tmp.quota=5", 1, &["tmp", "slots, tpm"]),
    ] {
        assert_stderr(&set(settings).await, code, expected);
    }
    assert_eq!(get_resource(&node, "r").await, after);
}

#[tokio::test]
async fn shows_the_warnings_of_the_server() {
    let node = Node::start().await;
    let file = "[resources.r.limits]\n\
        rpm = { kind = 'rate', quota = 9, window_ms = 60000 }\n\
        [resources.d.limits]\n\
        itpm = { kind = 'rate', quota = 9, window_ms = 60000, cost = 'input' }";
    // `rpm` has the default cost, so it counts the load and not requests, despite its name.
    assert_stderr(
        &run_with_stdin(&node.client, &["resource", "apply", "-"], file).await,
        0,
        &["warning: ", "rpm"],
    );
    // The misspelled load lacks the dimension `input`, which `itpm` counts, so it is rejected.
    assert_stderr(&cli(&node, "acquire d --load inptu=5 -- true").await, 65, &["inptu", "input"]);
}

#[tokio::test]
async fn pauses_and_resumes() {
    let node = node_with_one_slot().await;
    let paused = run_cli(&node.client, &["resource", "pause", "r", "--reason", "a b"]).await;
    assert_eq!(assert_exit(&paused, 0), "r: paused until resumed (manual: a b)\n");
    for line in ["resource get r", "resource list", "stats"] {
        let stdout = assert_exit(&cli(&node, line).await, 0);
        assert!(stdout.contains("until resumed (manual: a b)"), "{line}: {stdout}");
    }
    assert_stderr(&cli(&node, "acquire r -- true").await, 75, &["paused", "--wait"]);

    let printed = assert_exit(&cli(&node, "resource get r --json").await, 0);
    let applied = run_with_stdin(&node.client, &["resource", "apply", "-"], &printed).await;
    assert_eq!(assert_exit(&applied, 0), "r: unchanged\n");

    assert_eq!(assert_exit(&cli(&node, "resource resume r").await, 0), "r: resumed\n");
    assert_exit(&cli(&node, "acquire r -- true").await, 0);
    let timed = assert_exit(&cli(&node, "resource pause r --for 1h --json").await, 0);
    let remaining = serde_json::from_str::<Value>(&timed).unwrap()["paused"]["remaining_ms"].take();
    assert!((3_500_000..=3_600_000).contains(&remaining.as_u64().unwrap()), "{timed}");
    assert_stderr(&cli(&node, "resource pause none").await, 1, &["resource-not-found"]);
}

#[tokio::test]
async fn a_report_of_the_rust_client_shows_in_stats_top_and_tail() {
    let node = Node::start().await;
    node.client.create("r", crate::harness::rate(1_000, 3_600_000)).await;
    let mut tail = ratequeue_command();
    let mut tail =
        tail.args(["tail", "--url", &node.url()]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    // Cause events until one arrives, which shows that the stream is open.
    let poll_interval = std::time::Duration::from_millis(200);
    while tokio::time::timeout(poll_interval, lines.next_line()).await.is_err() {
        node.client.granted("r", json!({"load": 0})).await;
    }

    let client = client::Client::new(&node.url(), None, poll_interval * 50).unwrap();
    let held = client.request("r").key("a").hold().await.unwrap();
    let remaining = async || node.client.stats("r").await["limits"]["tpm"]["remaining"].take();
    held.report(&Report::default().used(Load::One(100))).await.unwrap();
    assert_eq!(remaining().await, 900);
    // The provider returns a 429, and reports that only 300 of the 900 units remain.
    let report = Report::default().throttled(Some(50_000)).observed("tpm", 300);
    held.release_with(&report).await.unwrap();
    assert_eq!(remaining().await, 300);

    let prints = async |line: &str, expected: &[&str]| {
        let stdout = assert_exit(&cli(&node, line).await, 0);
        expected.iter().all(|part| stdout.contains(part)).then_some(())
    };
    let expected = ["(provider returned 429)", "r: provider 429s in the last 10s: 1"];
    eventually("stats shows the pause", || prints("stats", &expected)).await;
    eventually("top shows the pause", || prints("top --once", &["paused:429"])).await;
    let paused = async {
        while !lines.next_line().await.unwrap().unwrap().contains("(provider returned 429)") {}
    };
    tokio::time::timeout(poll_interval * 50, paused).await.expect("tail must show the pause");
}
