//! Budgets, prices and early rejection in flags, files and output.
//!
//! Prices are per million units. `--price`, `--spend` and the file keys `price` and `spend` take
//! whole currency, such as 2.50. The API's fields, such as `prices` and `quota`, take millionths,
//! such as 2500000. Early rejection (`fail_fast`) rejects a request that cannot be granted within
//! its wait, instead of queueing it.

use std::process::{Output, Stdio};
use std::time::Duration;

use super::{assert_exit, assert_stderr, cli, run_with_stdin};
use crate::harness::{Client, Node, ratequeue_command};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

const CREATE_TENANTS: &str = "template create tenants --match tenant:* --spend 0.01/month";
const CREATE_LLM: &str = "resource create llm --preset openai --tpm 90k --budget tenant:{lane} \
    --price input=2.50,output=10 --price cache_read=1.25 --fail-fast";

/// Runs a command, and asserts that it succeeds and that its output contains each of `parts`.
/// Whitespace in the output is collapsed to single spaces.
async fn assert_prints(client: &Client, line: &str, parts: &[&str]) {
    let stdout =
        assert_exit(&cli(client, line).await, 0).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(parts.iter().all(|part| stdout.contains(part)), "{line}: {stdout}");
}

async fn apply(client: &Client, file: &str) -> Output {
    run_with_stdin(client, &["resource", "apply", "-"], file).await
}

async fn get_resource(client: &Client, name: &str) -> Value {
    client.get(&format!("/v1/resources/{name}")).await.is(200).body.clone()
}

/// Starts a node with the priced resource `llm`, whose lanes each have a budget of 0.01 per month.
async fn node_with_budgets() -> Node {
    let node = Node::start().await;
    assert_prints(&node.client, CREATE_TENANTS, &["spend_per_month.quota: 10000 (0.01)"]).await;
    assert_prints(&node.client, CREATE_LLM, &["prices.input: 2500000 (2.50)", "usage_days: 35"])
        .await;
    node
}

#[tokio::test]
async fn flags_file_keys_and_api_fields_define_the_same_resource() {
    let node = node_with_budgets().await;
    let client = &node.client;
    let prices = "prices cache_read=1.25,input=2.50,output=10.00 per million";
    let parts = [prices, "budget tenant:{lane}", "fail fast", "usage days 35"];
    assert_prints(client, "resource get llm", &parts).await;
    assert_prints(client, "template get tenants", &["0.01 month@UTC"]).await;

    // The settings of `CREATE_LLM` as file keys, in two notations, and then as the API's fields.
    for settings in [
        "budget: 'tenant:{lane}', fail_fast: true, price: {input: 2.5, output: 10, cache_read: 1.25}",
        "budget: ['tenant:{lane}'], fail_fast: true, price: 'input=2.5,output=10,cache_read=1.25'",
        "budgets: ['tenant:{lane}'], queue: {fail_fast: true}, usage_days: 35, \
         prices: {input: 2500000, output: 10M, cache_read: 1.25M}",
    ] {
        let file = format!(
            "templates:\n  tenants: {{match: 'tenant:*', spend: 0.01/month}}\n\
             resources:\n  llm: {{preset: openai, tpm: 90k, {settings}}}\n"
        );
        let applied = apply(client, &file).await;
        assert_eq!(assert_exit(&applied, 0), "template tenants: unchanged\nllm: unchanged\n");
        assert_eq!(assert_stderr(&applied, 0, &[]), "");
    }
    let printed = assert_exit(&cli(client, "resource get llm --json").await, 0);
    assert_eq!(assert_exit(&apply(client, &printed).await, 0), "llm: unchanged\n");
}

#[tokio::test]
async fn set_merges_prices_and_replaces_lists() {
    let node = node_with_budgets().await;
    let client = &node.client;
    let line = "resource set llm --price input=3 prices.output=null prices.one=5k budgets=null \
        shadow_budgets=tenant:{lane},tenant:a=b usage_days=7 queue.fail_fast=false";
    assert_prints(
        client,
        line,
        &["2500000 (2.50) -> 3000000 (3.00)", "queue.fail_fast: true -> -"],
    )
    .await;
    let llm = get_resource(client, "llm").await;
    assert_eq!(llm["prices"], json!({"input": 3_000_000, "cache_read": 1_250_000, "one": 5_000}));
    assert_eq!(llm["shadow_budgets"], json!(["tenant:{lane}", "tenant:a=b"]));
    assert_eq!((&llm["budgets"], &llm["usage_days"]), (&json!([]), &json!(7)));

    // `--spend` changes the existing monthly cap, and adds a daily one.
    let line = "resource set tenant:acme --create --spend 500/month --spend 20/day";
    assert_prints(client, line, &["10000 (0.01) -> 500000000 (500.00)", "- -> 20000000 (20.00)"])
        .await;

    // A limit may be named `prices`, like the setting. `prices=null` then removes the limit and
    // keeps the prices.
    assert_exit(&cli(client, "resource set llm prices.kind=concurrency prices.quota=5").await, 0);
    assert_prints(client, "resource set llm prices=null", &["limits.prices.quota: 5 -> -"]).await;
    assert_eq!(get_resource(client, "llm").await["prices"], llm["prices"]);
}

#[tokio::test]
async fn money_in_the_wrong_notation_is_explained() {
    let node = node_with_budgets().await;
    let client = &node.client;
    for (flags, cause) in [
        ("--price input=$2", "currency symbol"),
        ("--price input=2,50", "A comma separates prices"),
        ("--price input=1,input=2", "given twice"),
        ("--spend 1,000/month", "digit grouping"),
        ("--spend 0/month", "above 0"),
        ("--spend 5/year", "100/month"),
        ("--budget 100/month", "that budget's --spend"),
        ("--usage-days 401", "400"),
    ] {
        assert_stderr(
            &cli(client, &format!("resource create r --rate 1/s {flags}")).await,
            2,
            &[cause],
        );
    }
    for (setting, code, cause) in [
        ("prices: {input: 2.50}", 2, "line 4: resources.r.prices.input: a number is whole"),
        ("prices: {input: 10.00}", 1, "For 10.00, write 10000000"),
        ("prices: {input: $2}", 2, "such as 2500000"),
        ("prices: {input: 10}", 1, "10 means 0.00001"),
        ("price: input=1\n    prices: {output: 1M}", 2, "either price or prices"),
        (
            "limits: {spend_per_day: {kind: rate, period: day, cost: spend, quota: 9.5}}",
            2,
            "quote it: \"9.5\"",
        ),
        (
            "limits: {spend_per_day: {kind: rate, period: day, cost: spend, quota: 100}}",
            1,
            "write 100000000",
        ),
        ("budgets: [tenant:{lane}]", 2, "Quote a budget"),
        ("budgets: ['tenant:{team}']", 1, "budgets"),
    ] {
        let file = format!("resources:\n  r:\n    rate: 1/s\n    {setting}\n");
        assert_stderr(&apply(client, &file).await, code, &[cause]);
    }
}

#[tokio::test]
async fn apply_writes_budgets_before_the_definitions_that_name_them() {
    let node = Node::start().await;
    let file = "
templates:
  models: {match: 'm/*', rate: 1/s, budgets: [total, 'tenant:{lane}']}
  tenants: {match: 'tenant:*', rate: 1/s}
resources:
  a: {rate: 1/s, shadow_budgets: [z]}
  tenant:big: {rate: 9/s}
  total: {rate: 1/s}
  z: {rate: 1/s}
";
    let applied = apply(&node.client, file).await;
    assert_eq!(assert_stderr(&applied, 0, &[]), "");
    let stdout = assert_exit(&applied, 0);
    let order: Vec<_> = stdout.lines().filter_map(|line| line.strip_suffix(": created")).collect();
    assert_eq!(order, ["template tenants", "tenant:big", "total", "z", "template models", "a"]);
}

#[tokio::test]
async fn leases_events_and_errors_show_budgets_and_spend() {
    let node = node_with_budgets().await;
    let client = &node.client;
    assert_exit(&cli(client, "resource set llm feedback.adaptive=false tpm.burst=90k").await, 0);
    let mut tail = ratequeue_command();
    let mut tail =
        tail.args(["tail", "--url", &node.url()]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    // Cause events until one arrives, which shows that the stream is open.
    while timeout(Duration::from_millis(200), lines.next_line()).await.is_err() {
        client.granted("llm", json!({"lane": "probe", "load": {"input": 0}})).await;
    }

    // The load costs 1,000 * 2.50 + 500 * 10 = 7,500 millionths, of the tenant's 10,000.
    let body = json!({"lane": "acme", "load": {"input": 1_000, "output": 500}});
    let id = client.granted("llm", body).await.id();
    assert_prints(client, "lease list llm", &["SPEND BUDGETS", "0.0075 tenant:acme"]).await;
    // Another 700 * 10 = 7,000 do not fit. Waiting would not help, so the error must not suggest
    // it.
    let acquire = "acquire llm --lane acme --load output=700 --wait 1m -- printenv RATEQUEUE_SPEND";
    let cause = "blocked by spend_per_month of the budget tenant:acme. Retry in about";
    assert!(!assert_stderr(&cli(client, acquire).await, 75, &[cause]).contains("--wait"));

    // `Input` is not a valid name for a dimension.
    assert_stderr(
        &cli(client, &format!("lease release {id} --billed Input=1")).await,
        2,
        &["--billed"],
    );
    // The bill is 200 * 2.50 + 800 * 1.25 + 100 * 10 = 2,500. Of the quota of 0.01, 0.0025 is then
    // used and 0.0075 remains, so the 7,000 fit.
    let release = format!("lease release {id} --billed input=200,cache_read=800,output=100");
    assert_prints(client, &release, &["released, spend 0.0025"]).await;
    for command in ["resource usage", "resource get", "stats"] {
        assert_prints(client, &format!("{command} tenant:acme"), &[" 0.01 ", " 0.0025 0.0075"])
            .await;
    }
    assert_prints(client, acquire, &["7000"]).await;
    for part in ["limit-exceeded budget tenant:acme", "spend 0.0025"] {
        let wait_for_event =
            async { while !lines.next_line().await.unwrap().unwrap().contains(part) {} };
        timeout(Duration::from_secs(30), wait_for_event).await.expect(part);
    }
}

#[tokio::test]
async fn acquire_reports_shadow_budgets_and_early_rejections() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&cli(client, "template create users --match user:* --rate 1/h").await, 0);
    let create = "resource create r --rate 2/h --fail-fast --shadow-budget user:{metadata.user}";
    assert_exit(&cli(client, create).await, 0);
    // The first request fits. The second exceeds the user's shadow budget of 1 per hour. The third
    // exceeds the resource's 2 per hour, and is rejected early.
    let acquire = "acquire r --metadata user=ann --wait 1m -- true";
    assert_eq!(assert_stderr(&cli(client, acquire).await, 0, &[]), "");
    assert_stderr(&cli(client, acquire).await, 0, &["shadow budget user:ann would have rejected"]);
    assert_stderr(
        &cli(client, acquire).await,
        75,
        &["blocked by rate. It cannot be granted within"],
    );
}

#[tokio::test]
async fn a_limit_on_an_ordinary_dimension_named_spend_is_not_money() {
    let node = Node::start().await;
    let client = &node.client;
    let file =
        "resources:\n  ads: {limits: {daily: {kind: rate, quota: 5000, window: 1d, cost: spend}}}";
    let applied = apply(client, file).await;
    assert_eq!(assert_stderr(&applied, 0, &[]), "");
    assert!(assert_exit(&applied, 0).contains("quota: 5000\n"));
    for line in ["resource set ads daily.quota=6000", "resource set-usage ads daily=120"] {
        assert_eq!(assert_stderr(&cli(client, line).await, 0, &[]), "");
    }
    for command in ["resource usage", "resource get", "stats"] {
        // The quota, and then the used and remaining units, all as plain numbers.
        assert_prints(client, &format!("{command} ads"), &[" 6000 ", " 120 5880"]).await;
    }
}

/// A spend cap belongs in a separate budget, which the error explains how to create.
#[tokio::test]
async fn spend_is_rejected_with_a_preset_or_budgets() {
    let node = node_with_budgets().await;
    let client = &node.client;
    let advice = ["resource create cap --spend", "--budget cap"];
    for line in [
        "resource create m --preset openai",
        "resource create m --budget b",
        "template create m --match m* --shadow-budget b",
        "template set tenants --budget b",
        "resource set llm",
    ] {
        assert_stderr(&cli(client, &format!("{line} --spend 5/month")).await, 2, &advice);
    }
    let file = |setting| format!("resources:\n  m: {{spend: 5/month, {setting}}}\n");
    for setting in ["preset: openai", "budget: b", "budgets: [b]", "shadow_budgets: [b]"] {
        assert_stderr(&apply(client, &file(setting)).await, 2, &advice);
    }
    assert_exit(&apply(client, &file("budgets: []")).await, 0);
    // Without its budgets, `llm` is still a preset, whose requests such a cap would not count.
    let line = "resource set llm budgets=null prices=null --spend 5/month";
    assert_stderr(&cli(client, line).await, 2, &advice);
}

#[tokio::test]
async fn cached_input_cannot_cost_more_than_other_input() {
    let node = Node::start().await;
    let client = &node.client;
    // No warning: `cache_read` costs at most as much as `input`, and a resource without a preset
    // may price any dimension.
    for line in [
        "template create models --match m/* --preset openai --price input=2.50,cache_read=1.25",
        "resource create plain --rate 1/s --price cached=1",
    ] {
        assert_eq!(assert_stderr(&cli(client, line).await, 0, &[]), "");
    }
    let same = cli(client, "resource set m/same --create --price input=1.25,cache_read=1.25").await;
    assert_eq!(assert_stderr(&same, 0, &[]), "");
    for line in [
        "resource set m/same --price input=0.15",
        "template set models --price input=0.15",
        "template set models --price input=0.15,cache_read=1.25",
        "resource create swapped --rate 1/s --price input=0.15,cache_read=1.25",
    ] {
        let expected = ["cache_read (1.25) would be above the price of input (0.15)"];
        assert_stderr(&cli(client, line).await, 1, &expected);
    }
    let tier = cli(client, "template set models --price flex_input=1,flex_cache_read=4").await;
    assert_stderr(&tier, 1, &["flex_cache_read (4.00) would be above the price of flex_input"]);
    let both = cli(client, "template set models --price input=0.15,cache_read=0.075").await;
    assert_stderr(&both, 0, &[]);
}

#[tokio::test]
async fn a_new_spend_cap_inherits_the_time_zone_and_cannot_exceed_another_cap() {
    let node = Node::start().await;
    let client = &node.client;
    let monthly = "{kind: rate, quota: 50M, period: month, cost: spend, time_zone: Europe/Berlin}";
    assert_exit(
        &apply(client, &format!("resources:\n  org: {{limits: {{monthly: {monthly}}}}}\n")).await,
        0,
    );

    assert_eq!(assert_stderr(&cli(client, "resource set org --spend 5/day").await, 0, &[]), "");
    let org = get_resource(client, "org").await;
    assert_eq!(org["limits"]["spend_per_day"]["time_zone"], "Europe/Berlin");
    // `--spend` adds the limit `spend_per_month`, so the lower cap `monthly` would still apply. That
    // is no error if the same command raises or removes `monthly`.
    let raised = cli(client, "resource set org --spend 500/month").await;
    assert_stderr(&raised, 2, &["monthly would still allow only 50.00"]);
    for change in ["monthly.quota=600M", "monthly=null"] {
        let changed = cli(client, &format!("resource set org --spend 600/month {change}")).await;
        assert_eq!(assert_stderr(&changed, 0, &[]), "");
    }

    // The time zone is also inherited from a cap that the same command removes or changes.
    assert_exit(&cli(client, "resource create jp --spend 9/month --time-zone Asia/Tokyo").await, 0);
    for (change, name, zone) in [
        ("--spend 1/day spend_per_month=null", "spend_per_day", "Asia/Tokyo"),
        ("--spend 5/week spend_per_day.time_zone=Asia/Seoul", "spend_per_week", "Asia/Seoul"),
    ] {
        assert_exit(&cli(client, &format!("resource set jp {change}")).await, 0);
        assert_eq!(get_resource(client, "jp").await["limits"][name]["time_zone"], zone);
    }
}

#[tokio::test]
async fn set_suggests_its_own_syntax_for_a_resource_file_key() {
    let node = node_with_budgets().await;
    assert_stderr(
        &cli(&node.client, "resource set llm fail_fast=true").await,
        2,
        &["queue.fail_fast"],
    );
    assert_stderr(&cli(&node.client, "resource set llm budget=cap").await, 2, &["--budget"]);
}

#[tokio::test]
async fn budget_flags_of_set_add_to_their_own_list() {
    let node = node_with_budgets().await;
    let client = &node.client;
    assert_exit(&cli(client, "resource set llm --budget tenant:a --budget tenant:b").await, 0);
    assert_exit(&cli(client, "resource set llm --shadow-budget tenant:c").await, 0);
    let llm = get_resource(client, "llm").await;
    assert_eq!(llm["budgets"], json!(["tenant:{lane}", "tenant:a", "tenant:b"]));
    assert_eq!(llm["shadow_budgets"], json!(["tenant:c"]));
    assert_stderr(
        &cli(client, "resource set llm --budget a budgets=b").await,
        2,
        &["more than once"],
    );

    assert_exit(&cli(client, "template create m --match m/* --rate 1/s --budget a").await, 0);
    assert_prints(client, "template set m --budget b", &[r#"budgets: ["a"] -> ["a","b"]"#]).await;
    assert_prints(client, "template set m budgets=c", &[r#"budgets: ["a","b"] -> ["c"]"#]).await;
}
