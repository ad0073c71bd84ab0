//! Lanes, templates, calendar limits and pools.

use std::process::Stdio;

use super::{assert_exit, assert_stderr, node_with_one_slot, run_cli, run_with_stdin, text};
use crate::harness::{Client, Node, concurrency, eventually, ratequeue_command, run};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

const FILE: &str = "
templates:
  users:
    match: user:*
    limits:
      slots: {kind: concurrency, quota: 2}
resources:
  shared:
    limits:
      tpm: {kind: rate, quota: 90000, window: 1m}
      rpd: {kind: rate, quota: 1000, period: day, time_zone: Europe/Berlin, cost: one}
      rpmo: {kind: rate, quota: 9000, period: month, cost: one}
    lanes:
      chat: {weight: 4, reserve: {tpm: 20000.0}}
      '*': {max: {tpm: 45000}, max_waiting: 100}
";

/// Runs the CLI with `line` split at spaces, and asserts that it succeeds. Returns stdout, with the
/// whitespace in each line collapsed to single spaces.
pub async fn cli(client: &Client, line: &str) -> String {
    let output = assert_exit(&run_cli(client, &line.split(' ').collect::<Vec<_>>()).await, 0);
    output
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n")
        .collect()
}

/// Runs the CLI with `line` split at spaces, and asserts its exit code and parts of its stderr.
pub async fn assert_fails(client: &Client, line: &str, code: i32, expected: &[&str]) {
    assert_stderr(&run_cli(client, &line.split(' ').collect::<Vec<_>>()).await, code, expected);
}

#[track_caller]
pub fn assert_contains(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part:?} is missing from:\n{output}");
    }
}

/// Applies a resource file through stdin, asserts that it succeeds, and returns stdout.
pub async fn apply(client: &Client, file: &str) -> String {
    assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], file).await, 0)
}

/// Starts a node and applies [`FILE`].
async fn node_with_file() -> Node {
    let node = Node::start().await;
    assert_contains(
        &apply(&node.client, FILE).await,
        &["template users: created", "shared: created"],
    );
    node
}

#[tokio::test]
async fn a_file_defines_lanes_calendar_limits_and_templates() {
    let node = node_with_file().await;
    let client = &node.client;
    assert_eq!(apply(client, FILE).await, "template users: unchanged\nshared: unchanged\n");
    let get = cli(client, "resource get shared").await;
    assert_contains(
        &get,
        &["rpd rate fixed_window 1000 day@Europe/Berlin", "month@UTC", "resets rpd in "],
    );
    // The columns are LANE, WEIGHT, MAX, RESERVE, MAX WAITING, HELD and WAITING.
    assert_contains(&get, &["chat 4 tpm=45000 tpm=20000 100 0 0\n", "* 1 tpm=45000 - 100 - -\n"]);
    assert_contains(&cli(client, "stats shared").await, &["shared: rpd resets in "]);

    let changed = FILE.replace("weight: 4, ", "").replace("quota: 2}", "quota: 3}");
    let expected = "template users: changed\n  limits.slots.quota: 2 -> 3\n\
                    shared: changed\n  lanes.chat.weight: 4 -> 1\n";
    assert_eq!(apply(client, &changed).await, expected);
}

#[tokio::test]
async fn applying_list_output_changes_nothing_and_keeps_instances_on_their_template() {
    let node = node_with_file().await;
    let client = &node.client;
    client.granted("user:1", json!({})).await;
    let templates = cli(client, "template list --json").await;
    assert_eq!(apply(client, &templates).await, "template users: unchanged\n");

    let resources = cli(client, "resource list --json").await;
    let output = run_with_stdin(client, &["resource", "apply", "-"], &resources).await;
    assert_stderr(&output, 0, &["skipped listed instances of templates: 1"]);
    assert_eq!(text(&output.stdout), "template users: unchanged\nshared: unchanged\n");

    // Defining an instance explicitly makes it an override, even with the same limits.
    let same_limits = json!({"resources": {"user:1": {"limits": concurrency(2)}}}).to_string();
    assert_eq!(apply(client, &same_limits).await, "user:1: changed\n  now own: limits\n");
    assert_eq!(client.get("/v1/resources/user:1").await.body.get("template"), None);
}

#[tokio::test]
async fn a_dry_run_rejects_what_the_real_run_rejects() {
    let node = node_with_file().await;
    let slots = concurrency(1);
    let zone =
        json!({"d": {"kind": "rate", "quota": 1, "period": "day", "time_zone": "Mars/Base"}});
    // Only `good`, `nested` and `good:1` are valid. `over` and `good:2` have conflicting
    // placements, `repeats` and `taken` reuse a pattern, and `users` changes its pattern. `max`
    // names a missing limit, and `reserve` exceeds the quota.
    let file = json!({
        "templates": {
            "good": {"match": "good:*", "limits": slots, "placement": "global"},
            "no-star": {"match": "a:", "limits": slots},
            "nested": {"match": "good:a*", "limits": slots},
            "over": {"match": "sh*", "limits": slots, "placement": "global"},
            "repeats": {"match": "good:*", "limits": slots},
            "taken": {"match": "user:*", "limits": slots},
            "users": {"match": "other:*", "limits": slots},
        },
        "resources": {
            "good:1": {"limits": slots},
            "good:2": {"limits": slots, "placement": "local"},
            "max": {"limits": slots, "lanes": {"a": {"max": {"tpm": 1}}}},
            "reserve": {"limits": slots, "lanes": {"a": {"reserve": {"slots": 2}}}},
            "zone": {"limits": zone},
        },
    });
    let mut printed = Vec::new();
    for flags in [&["--dry-run"][..], &[]] {
        let args = [&["resource", "apply", "-"], flags].concat();
        let output = run_with_stdin(&node.client, &args, &file.to_string()).await;
        let errors = assert_stderr(&output, 1, &["lanes.a.max.tpm", "limits.d.time_zone", "match"]);
        let summary = errors.lines().last().unwrap().to_owned();
        assert_contains(
            &summary,
            &["9 of 12", "template no-star, template over, template taken, template users"],
        );
        printed.push((text(&output.stdout).replace("would be ", ""), summary));
    }
    assert_eq!(printed[0], printed[1]);
}

#[tokio::test]
async fn create_and_set_take_lanes_and_calendar_limits() {
    let node = Node::start().await;
    let client = &node.client;
    let create = "resource create r --rate 100/1m --calendar 1000/day --time-zone Asia/Tokyo";
    cli(client, &format!("{create} --lane a.b=c,weight=4,reserve.rate=20 --lane *,max.rate=50"))
        .await;
    let resource = client.get("/v1/resources/r").await.body;
    assert_eq!(resource["limits"]["per_day"]["time_zone"], "Asia/Tokyo");
    assert_eq!(
        resource["lanes"]["a.b=c"],
        json!({"weight": 4, "max": {"rate": 50}, "reserve": {"rate": 20}})
    );

    let set =
        cli(client, "resource set r lanes.a.b=c.weight=2 lanes.*=null lanes.n.max.rate=9").await;
    assert_contains(
        &set,
        &["lanes.a.b=c.weight: 4 -> 2", "lanes.*.max.rate: 50 -> -", "n.max.rate: - -> 9"],
    );
    let set = cli(client, "resource set r rate.period=hour per_day.window=12h").await;
    assert_contains(&set, &["rate.period: - -> \"hour\"", "per_day.window_ms: - -> 43200000"]);

    for (line, code, expected) in [
        ("resource set r lanes.n.wieght=2", 2, "max_waiting"),
        ("resource set r lanes.typo=null", 1, "typo"),
        ("resource set r lanes.n.max.none=1", 1, "lanes.n.max.none"),
        ("resource create s --rate 1/s --time-zone UTC", 2, "calendar limit"),
        ("resource create s --calendar 1/year", 2, "month"),
        ("resource create s --rate 1/s --lane a,weight=0", 2, "1 to 1000"),
        ("resource create s --rate 1/s --lane a,weight=1 --lane a,weight=2", 2, "twice"),
    ] {
        assert_fails(client, line, code, &[expected]).await;
    }
}

#[tokio::test]
async fn the_gemini_preset_resets_at_pacific_midnight() {
    let node = Node::start().await;
    cli(&node.client, "resource create gemini --preset gemini --rpm 10 --rpd 250").await;
    cli(&node.client, "resource set gemini rpd.quota=500").await;
    let list = cli(&node.client, "resource list").await;
    assert_contains(&list, &["rpd rate fixed_window 500 day@America/Los_Angeles - one"]);
}

#[tokio::test]
async fn templates_are_created_changed_listed_and_deleted() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    let create = "template create users --match user:* --concurrency 1";
    assert_contains(&cli(client, create).await, &["users: created", "match: \"user:*\""]);
    assert_fails(client, create, 1, &["already exists", "template set"]).await;
    client.granted("user:1", json!({})).await;
    client.create("user:vip", concurrency(9)).await;

    assert_contains(
        &cli(client, "template set users concurrency.quota=2").await,
        &["quota: 1 -> 2"],
    );
    assert_contains(&cli(client, "template get users").await, &["match user:*\n", "instances 1\n"]);
    assert_contains(
        &cli(client, "template list").await,
        // TEMPLATE, MATCH, PLACEMENT, INSTANCES, LIMIT, KIND, ALGORITHM and QUOTA.
        &["users user:* local 1 concurrency concurrency - 2"],
    );
    assert_contains(&cli(client, "resource get user:1").await, &["template users\n"]);
    for (filter, names) in
        [("--prefix user:", &["user:1", "user:vip"][..]), ("--template users", &["user:1"])]
    {
        for command in ["resource list", "stats"] {
            let table = cli(client, &format!("{command} {filter}")).await;
            let listed: Vec<_> =
                table.lines().skip(1).filter_map(|row| row.split(' ').next()).collect();
            assert_eq!(listed, names, "{command} {filter}");
        }
    }

    // Setting a name that the template matches creates an override. Other names are not found.
    let set = cli(client, "resource set user:new --create concurrency.quota=7").await;
    assert_contains(&set, &["user:new: changed", "quota: 2 -> 7"]);
    assert_fails(client, "resource set other concurrency.quota=7", 1, &["not found"]).await;

    let url = node.url();
    // Shell completion offers the names of templates.
    let env = [("RATEQUEUE_URL", &*url), ("RATEQUEUE_COMPLETE", "fish")];
    let completed = run(&["--", "ratequeue", "template", "delete", "us"], &env).await;
    assert_eq!(assert_exit(&completed, 0).trim(), "users");

    assert_fails(client, "template delete users", 1, &["template-in-use", "--force"]).await;
    assert_eq!(cli(client, "template delete users --force").await, "users: deleted\n");
    assert_fails(client, "template get users", 1, &["not found", "template list"]).await;
}

#[tokio::test]
async fn lanes_appear_in_leases_stats_and_events() {
    let node = Node::start().await;
    let client = &node.client;
    cli(client, "resource create r --concurrency 9 --lane batch,max.concurrency=1").await;
    client.granted("r", json!({"load": 1})).await;
    assert!(!cli(client, "lease list r").await.contains("LANE"));
    let id = client.granted("r", json!({"lane": "batch", "load": 3})).await.id();

    assert_contains(
        &cli(client, "lease list r").await,
        &["RESOURCE LANE STATE", "r default held", "r batch held"],
    );
    assert_contains(&cli(client, &format!("lease get {id}")).await, &["r batch held"]);
    let listed: Value =
        serde_json::from_str(&cli(client, "lease list r --lane batch --json").await).unwrap();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["lane"]), (1, &json!("batch")));
    assert_contains(
        &cli(client, "stats r").await,
        &["LANE WEIGHT HELD WAITING GRANTED", "r batch 1 1 0 "],
    );
    assert_fails(client, "acquire r --lane batch -- true", 75, &["lane:concurrency"]).await;
    // The lane name is too long: 43 commas are 129 characters when percent-encoded.
    assert_fails(client, &format!("acquire r --lane {} -- true", ",".repeat(43)), 64, &["--lane"])
        .await;

    let mut tail = ratequeue_command();
    tail.args(["tail", "r", "--lane", "chat", "--url", &node.url()]).stdout(Stdio::piped());
    let mut tail = tail.kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    // The stream starts at an unknown time, so keep causing events until one arrives.
    let cause_events = async {
        for _ in 0..200 {
            cli(client, "acquire r -- true").await;
            cli(client, "acquire r --lane chat -- true").await;
        }
    };
    tokio::select! {
        line = lines.next_line() => assert_contains(&line.unwrap().unwrap(), &[" lane chat "]),
        () = cause_events => panic!("no event arrived"),
    }
}

#[tokio::test]
async fn a_percent_encoded_id_is_shown_decoded_and_accepted_in_either_form() {
    let node = Node::start().await;
    let client = &node.client;
    let file = "templates: {t: {match: 'u:*', rate: 9/1h, lanes: {a|1: {max: {rate: 5}}, é*: {}}}}";
    assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], file).await, 0);
    cli(client, "template set t lanes.b|2.weight=2").await;
    // Each row starts with the lane, its weight and its ceiling.
    assert_contains(&cli(client, "template get t").await, &["a|1 1 rate=5", "b|2 2", "é* 1"]);
    cli(client, "resource create r --rate 9/1h --lane c|3,weight=3").await;
    assert_eq!(client.get("/v1/resources/r").await.body["lanes"]["c%7C3"]["weight"], 3);

    // The name of the id `u:mü` is `u:m%C3%BC`, which the URL path encodes once more.
    client.granted("u:m%25C3%25BC", json!({"lane": "a%7C1"})).await;
    for (name, lane) in [("u:mü", "a|1"), ("u:m%C3%BC", "a%7C1")] {
        assert_contains(
            &cli(client, &format!("lease list {name} --lane {lane}")).await,
            &["a|1 held"],
        );
        let usage = cli(client, &format!("resource usage {name} --lane {lane}")).await;
        // LANE, SETTING, QUOTA, USED and REMAINING.
        assert_contains(&usage, &["a|1 max.rate 5 1 4"]);
        // RESOURCE, LANE, WEIGHT, HELD and WAITING.
        assert_contains(&cli(client, &format!("stats {name}")).await, &["u:m%C3%BC a|1 1 1 0"]);
        assert_contains(&cli(client, &format!("resource get {name}")).await, &["a|1 1 rate=5"]);
        assert_contains(
            &cli(client, &format!("resource list --prefix {name}")).await,
            &["u:m%C3%BC"],
        );
    }
    assert_fails(client, "resource pause u:mü", 2, &["its name is u:m%C3%BC"]).await;
    assert_fails(client, "stats u:*", 2, &["it has '*'"]).await;
}

#[tokio::test]
async fn a_pool_exports_the_granting_resource_to_the_command() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    client.create("s", concurrency(1)).await;
    let print_resource = "-- printenv RATEQUEUE_RESOURCE";
    assert_eq!(cli(client, &format!("acquire s {print_resource}")).await, "s\n");
    assert_eq!(cli(client, &format!("acquire r s {print_resource}")).await, "r\n");
    client.granted("r", json!({})).await;
    assert_eq!(cli(client, &format!("acquire r,s {print_resource}")).await, "s\n");

    // With both resources full, the request waits, and the first free one grants it.
    let lease = client.granted("s", json!({})).await.id();
    assert_fails(client, "acquire r s -- true", 75, &["--wait"]).await;
    assert_fails(client, "acquire r none -- true", 65, &["none"]).await;
    let mut waiting = ratequeue_command();
    waiting.args(format!("acquire r s --wait 1m --url {} {print_resource}", node.url()).split(' '));
    let waiting = waiting.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let is_queued = async || (client.stats("s").await["queue_depth"] == 1).then_some(());
    eventually("the request waits", is_queued).await;
    client.release(&lease).await.is(200);
    assert_eq!(assert_exit(&waiting.wait_with_output().await.unwrap(), 0), "s\n");
}

#[tokio::test]
async fn lane_prefixes_work_in_flags_settings_and_files() {
    let node = Node::start().await;
    let client = &node.client;
    cli(client, "resource create r --rate 100/1h --lane *,max.rate=1 --lane pro:*,max.rate=2")
        .await;
    cli(client, "resource set r lanes.pro:v1.2:*.max.rate=3").await;
    let file = "resources:\n  r:\n    limits:\n      rate: {kind: rate, quota: 100, window: 1h, cost: one}\n    \
        lanes:\n      '*': {max: {rate: 1}}\n      pro:*: {max: {rate: 2}}\n      \
        pro:v1.2:*: {max: {rate: 3}}\n";
    assert_eq!(apply(client, file).await, "r: unchanged\n");

    // The longest matching prefix applies, and each lane has its own ceiling.
    for (lane, max) in [("free", 1), ("pro:a", 2), ("pro:b", 2), ("pro:v1.2:c", 3)] {
        for _ in 0..max {
            client.granted("r", json!({"lane": lane})).await;
        }
        assert_fails(
            client,
            &format!("acquire r --lane {lane} --wait 0s -- true"),
            75,
            &["lane:rate"],
        )
        .await;
    }
    assert_contains(
        &cli(client, "resource get r").await,
        &["pro:a 1 rate=2 ", "pro:v1.2:c 1 rate=3 "],
    );
    // The last three columns are QUOTA, USED and REMAINING.
    assert_contains(&cli(client, "stats r").await, &["r pro:b max.rate 2 2 0\n"]);
    // A lane with its own settings keeps the others of its prefix.
    assert_contains(
        &cli(client, "resource set r lanes.pro:a.weight=3").await,
        &["pro:a.max.rate: - -> 2"],
    );
}

#[tokio::test]
async fn usage_is_shown_and_set() {
    let node = node_with_file().await;
    let client = &node.client;
    let set = cli(client, "resource set-usage shared tpm=45k --lane acme").await;
    // The numbers are QUOTA, USED and REMAINING. `--lane` sets only the usage of the ceiling.
    assert_contains(&set, &["tpm 90000 0 90000 -\n", "acme max.tpm 45000 45000 0\n"]);
    cli(client, "resource set-usage shared rpd=10 tpm=500").await;
    let chat = cli(client, "resource usage shared --lane chat").await;
    assert_contains(&chat, &["rpd 1000 10 990 ", "chat reserve.tpm 20000 0 20000\n"]);
    assert_contains(
        &cli(client, "resource usage user:new --lane a").await,
        &["slots 2 0 2", "no max"],
    );

    assert_fails(client, "resource set-usage shared tpm", 2, &["LIMIT=N"]).await;
    assert_fails(client, "resource set-usage shared tpm=1 tpm=2", 2, &["more than once"]).await;
    assert_fails(client, "resource set-usage shared rpm=1", 1, &["rpm is not a limit"]).await;
}

#[tokio::test]
async fn stats_show_a_token_buckets_usage_against_its_quota() {
    let node = Node::start().await;
    let client = &node.client;
    let bucket = json!({"kind": "rate", "algorithm": "token_bucket", "quota": 90_000,
        "window_ms": 60_000, "burst": 600});
    client.create("r", json!({"tpm": bucket})).await;
    client.granted("r", json!({"load": 500})).await;
    // The numbers are QUOTA, USED and REMAINING. A refilled bucket has its burst remaining, and
    // still shows the 500 units of the last window as used.
    let stats = eventually("the bucket has refilled", || async {
        Some(cli(client, "stats r").await).filter(|stats| stats.contains(" tpm 90000 500 600 "))
    })
    .await;
    assert_contains(&stats, &["r: tpm grants at most its burst of 600 at once"]);
}
