//! Adaptive resources: defining them, and how commands show the pace.

use std::process::Stdio;
use std::time::Duration;

use super::{assert_exit, assert_stderr, cli, run_with_stdin};
use crate::harness::{Client, Node, Terminal, program_in_session, ratequeue_command};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

async fn get_resource(client: &Client, name: &str) -> Value {
    client.get(&format!("/v1/resources/{name}")).await.is(200).body.clone()
}

/// Acquires and releases a lease, to report that the provider's `tpm` limit is `limit` and that
/// none of it is used.
async fn report_provider_limit(client: &Client, name: &str, limit: u64) {
    let lease = client.granted(name, json!({"load": 0, "wait_ms": 10_000})).await;
    let report = json!({"observed": {"tpm": {"remaining": limit, "limit": limit}}});
    client.post(&format!("/v1/leases/{}/release", lease.id()), report).await.is(200);
}

/// Returns a shared conformance case: a preset's `resource`, and its `plain` form.
fn plain_case(name: &str) -> Value {
    let file: Value =
        serde_json::from_str(include_str!("../../sdk/conformance/preset_cases.json")).unwrap();
    let mut cases = file["plain_cases"].as_array().unwrap().iter();
    cases.find(|case| case["name"] == name).unwrap().clone()
}

#[tokio::test]
async fn adaptive_can_be_toggled_by_flags_settings_and_files() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&cli(client, "resource create r --rate 100/1m --adaptive").await, 0);
    assert!(
        assert_exit(&cli(client, "resource get r").await, 0).contains("headroom 0%, adaptive\n")
    );
    assert_eq!(
        assert_exit(&cli(client, "resource set r feedback.adaptive=false").await, 0),
        "r: changed\n  feedback.adaptive: true -> -\n"
    );
    assert_stderr(
        &cli(client, "resource set r feedback.adaptive=maybe").await,
        2,
        &["feedback.adaptive"],
    );

    let limits = "limits.rate = {kind = 'rate', quota = 100, window = '1m', cost = 'one'}";
    let apply = async |adaptive: bool| {
        let fields = format!("{limits}\nfeedback.adaptive = {adaptive}\n");
        let file = format!("[resources.r]\n{fields}[templates.t]\nmatch = 't:*'\n{fields}");
        assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], &file).await, 0)
    };
    assert!(apply(false).await.ends_with("r: unchanged\n"));
    let unchanged = "template t: unchanged\nr: unchanged\n";
    assert_eq!(apply(false).await, unchanged);
    // The change is reported twice: for the template and for the resource.
    assert_eq!(apply(true).await.matches("changed\n  feedback.adaptive: - -> true\n").count(), 2);
    assert_eq!(apply(true).await, unchanged);
}

#[tokio::test]
async fn set_rescales_the_bursts_of_adaptive_and_plain_presets() {
    let node = Node::start().await;
    let client = &node.client;
    client.put("/v1/resources/r", plain_case("openai")["plain"].take()).await.is(201);
    // The quotas start at 500 rpm and 90,000 tpm. The plain bursts are 1/60 of the `rpm` quota
    // and 4% of the `tpm` quota, and an adaptive preset's bursts equal its quotas. Each case
    // changes the result of the previous one, and has the expected bursts of `rpm` and `tpm`.
    for (settings, rpm, tpm) in [
        ("tpm.quota=180000", 8, 7200),
        ("feedback.adaptive=true", 500, 180_000),
        ("tpm.quota=50000", 500, 50_000),
        ("feedback.adaptive=null rpm.quota=600", 10, 2000),
        ("tpm.burst=50000", 10, 50_000),
        // The preset's burst equals the quota only on an adaptive resource. This resource is not
        // adaptive, so the burst counts as set by the user and is not rescaled.
        ("tpm.quota=60000", 10, 50_000),
        ("feedback.adaptive=true", 600, 50_000),
    ] {
        assert_exit(&cli(client, &format!("resource set r {settings}")).await, 0);
        let limits = get_resource(client, "r").await["limits"].take();
        assert_eq!([&limits["rpm"]["burst"], &limits["tpm"]["burst"]], [rpm, tpm], "{settings}");
    }
}

#[tokio::test]
async fn a_template_without_quotas_shows_the_pace_and_hides_the_open_quota() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&cli(client, "template create t --match m:* --preset openai").await, 0);
    report_provider_limit(client, "m:a", 30_000).await;

    let paced = "tpm at 30000 (the provider reports this limit)";
    for (line, expected) in [
        ("stats m:a", &[paced, "(starting: rises with each success)", " open "][..]),
        ("resource get m:a", &[paced, " open "]),
        ("resource list --template t", &[" open "]),
        ("template get t", &[" open ", "adaptive"]),
        ("template list", &[" open "]),
    ] {
        let stdout = assert_exit(&cli(client, line).await, 0);
        assert!(expected.iter().all(|part| stdout.contains(part)), "{line}: {stdout}");
        // The open quota, 10^12, must be shown as `open` and never as a number.
        let longest_number = stdout.split(|c: char| !c.is_ascii_digit()).map(str::len).max();
        assert!(longest_number < Some(7) && !stdout.contains("warning"), "{line}: {stdout}");
    }

    let mut command = program_in_session();
    command.arg("top").env("RATEQUEUE_URL", client.url());
    let mut terminal = Terminal::run(command, 100, 30);
    terminal.shows(">m:a").await;
    terminal.press("\r");
    terminal.shows(&format!("Paced: {paced}")).await;
    terminal.shows("tpm open, per minute 0 of 30,000 0%").await;
    let screen = terminal.lines().join("\n");
    assert!(!screen.contains("000,000") && !screen.contains("1.0T"), "{screen}");
}

#[tokio::test]
async fn the_command_in_a_warning_corrects_the_quota() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&cli(client, "resource create r --preset openai --tpm 90000").await, 0);
    let mut tail = ratequeue_command();
    let tail = tail.args(["tail", "--url", &node.url()]).stdout(Stdio::piped());
    let mut tail = tail.spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    // Cause events until one arrives, which shows that the stream is open.
    while timeout(Duration::from_millis(200), lines.next_line()).await.is_err() {
        client.granted("r", json!({"load": 0})).await;
    }

    report_provider_limit(client, "r", 30_000).await;
    let line = "r  paced tpm at 30000 (the provider reports this limit)";
    let paced = async { while !lines.next_line().await.unwrap().unwrap().contains(line) {} };
    timeout(Duration::from_secs(10), paced).await.expect("tail must show the pace");

    let stdout = assert_exit(&cli(client, "stats").await, 0);
    // `stats` warns that the provider's limit differs from the quota, and suggests a command in
    // backticks. Run that command.
    let command = stdout.split('`').nth(1).unwrap().strip_prefix("ratequeue ").unwrap();
    assert_exit(&cli(client, command).await, 0);
    let tpm = get_resource(client, "r").await["limits"]["tpm"].take();
    assert_eq!([&tpm["quota"], &tpm["burst"]], [30_000, 30_000]);
    let stdout = assert_exit(&cli(client, "stats").await, 0);
    assert!(!stdout.contains("warning") && !stdout.contains("paced"), "{stdout}");
}

/// `preset_burst` marks a limit as a preset's. Without the pace, its bucket could admit twice the
/// quota in one window, so the server stores a sliding window instead.
#[tokio::test]
async fn applying_preset_limits_without_adaptive_creates_a_sliding_window() {
    let node = Node::start().await;
    let rpm = json!({
        "kind": "rate", "algorithm": "token_bucket", "window_ms": 60_000, "cost": "one",
        "quota": 60, "burst": 60, "preset_burst": 60,
    });
    let file = json!({"resources": {"r": {"limits": {"rpm": rpm}}}}).to_string();
    let apply = async || {
        assert_exit(&run_with_stdin(&node.client, &["resource", "apply", "-"], &file).await, 0)
    };
    apply().await;
    assert_eq!(
        get_resource(&node.client, "r").await["limits"]["rpm"]["algorithm"],
        "sliding_window"
    );
    assert_eq!(apply().await, "r: unchanged\n");
}
