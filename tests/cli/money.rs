//! Currency and millionths in files and arguments.

use std::process::Output;

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli, run_with_stdin};
use crate::harness::{Client, Node};

async fn apply(client: &Client, file: &str) -> Output {
    run_with_stdin(client, &["resource", "apply", "-"], file).await
}

async fn field(client: &Client, name: &str, pointer: &str) -> Value {
    let resource = client.get(&format!("/v1/resources/{name}")).await;
    resource.is(200).body.pointer(pointer).cloned().unwrap_or_default()
}

fn cap_file(quota: &str) -> String {
    let limit = format!("{{kind: rate, period: month, cost: spend, quota: {quota}}}");
    format!("resources:\n  cap: {{limits: {{spend_per_month: {limit}}}}}\n")
}

#[tokio::test]
async fn a_spelling_means_the_same_in_a_file_in_set_and_in_set_usage() {
    let node = Node::start().await;
    let client = &node.client;
    for line in ["resource create set --spend 7/month", "resource create used --spend 500/month"] {
        assert_exit(&cli(client, line).await, 0);
    }
    for (text, expected) in [
        ("2.50", Ok(2_500_000)),
        ("0.0005", Ok(500)),
        ("12.345", Ok(12_345_000)),
        ("100.0000", Ok(100_000_000)),
        ("5M", Ok(5_000_000)),
        ("1.5M", Ok(1_500_000)),
        ("250000", Ok(250_000)),
        ("10", Err("For 10.00, write 10000000. For 0.00001, write \"0.00001\"")),
        ("100.00", Err("For 100.00, write 100M. For 100 millionths, write \"0.0001\"")),
        ("5000000.0", Err("For 5000000 millionths, write 5000000")),
        ("90.000", Err("ambiguous")),
    ] {
        let outputs = [
            apply(client, &cap_file(&format!("'{text}'"))).await,
            cli(client, &format!("resource set set spend_per_month.quota={text}")).await,
            cli(client, &format!("resource set-usage used spend_per_month={text}")).await,
        ];
        for output in &outputs {
            assert_eq!(output.status.success(), expected.is_ok(), "{text}: {output:?}");
            assert_stderr(output, output.status.code().unwrap(), expected.err().as_slice());
        }
        if let Ok(millionths) = expected {
            for name in ["cap", "set"] {
                assert_eq!(field(client, name, "/limits/spend_per_month/quota").await, millionths);
            }
            assert_eq!(
                field(client, "used/usage", "/limits/spend_per_month/used").await,
                millionths
            );
        }
    }
    // A stored value is accepted in any notation that has meant it.
    assert_exit(&apply(client, &cap_file("'0.0005'")).await, 0);
    for quota in ["500", "500.00", "'500.00'"] {
        assert_eq!(assert_exit(&apply(client, &cap_file(quota)).await, 0), "cap: unchanged\n");
    }
}

#[tokio::test]
async fn prices_and_lanes_take_currency_and_other_limits_do_not() {
    let node = Node::start().await;
    let client = &node.client;
    let create = "resource create r --rate 9M/1s --spend 9/day --lane a,max.spend_per_day=0.05";
    assert_exit(&cli(client, create).await, 0);
    assert_exit(
        &cli(client, "resource set r lanes.b.max.spend_per_day=2.50 rate.quota=5.0").await,
        0,
    );
    assert_eq!(field(client, "r", "/lanes/a/max/spend_per_day").await, 50_000);
    assert_eq!(field(client, "r", "/lanes/b/max/spend_per_day").await, 2_500_000);
    assert_eq!(field(client, "r", "/limits/rate/quota").await, 5);

    let file =
        "resources:\n  m: {rate: 1/s, prices: {input: '2.50', output: '10.00', cache_read: 1M}}";
    assert_exit(&apply(client, file).await, 0);
    assert_exit(&cli(client, "resource set m prices.input=3.00").await, 0);
    let prices = json!({"input": 3_000_000, "output": 10_000_000, "cache_read": 1_000_000});
    assert_eq!(field(client, "m", "/prices").await, prices);

    let not_money = ["Only a limit whose cost is spend"];
    for (line, code) in [
        ("resource create x --rate 9M/1s --lane a,max.rate=2.50", 2),
        ("resource set r rate.quota=2.50", 2),
        ("resource set-usage r rate=0.000001", 1),
    ] {
        assert_stderr(&cli(client, line).await, code, &not_money);
    }
    let file = "resources:\n  x: {limits: {slots: {kind: concurrency, quota: '2.50'}}}";
    assert_stderr(&apply(client, file).await, 2, &not_money);
}

#[tokio::test]
async fn a_price_for_one_unit_or_for_an_unsent_dimension_must_be_set_explicitly() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&cli(client, "resource create m --preset openai").await, 0);
    for (key, amount, cause) in [
        ("input", "0.000003", "For 0.000003 per unit, write input=3"),
        ("one", "0.04", "write one=40000"),
        ("file_searches", "0.01", "write file_searches=10000"),
        ("cached", "1.25", "would apply to nothing"),
    ] {
        let file = format!("resources:\n  m: {{preset: openai, price: {{{key}: {amount}}}}}");
        let set = format!("resource set m --price {key}={amount}");
        let explicit = format!("prices.{key}={amount}");
        let create = format!("resource create new --preset openai --price {key}={amount}");
        for output in
            [apply(client, &file).await, cli(client, &set).await, cli(client, &create).await]
        {
            assert_stderr(&output, 2, &[cause, &explicit]);
        }
        assert_exit(&cli(client, &format!("resource set m {explicit}")).await, 0);
        assert_exit(&cli(client, &set).await, 0);
        assert_exit(&apply(client, &file).await, 0);
    }
    assert_exit(&cli(client, "resource set m --price input=0.001,one=1").await, 0);
    assert_exit(&cli(client, "resource create plain --rate 1/s --price cached=1").await, 0);
}

#[tokio::test]
async fn a_computed_price_is_rounded_only_within_the_error_of_floating_point() {
    let node = Node::start().await;
    let file = |price| format!("resources:\n  m: {{rate: 1/s, price: {{input: {price}}}}}");
    assert_exit(&apply(&node.client, &file("0.15000000000000002")).await, 0);
    assert_eq!(field(&node.client, "m", "/prices/input").await, 150_000);
    assert_stderr(&apply(&node.client, &file("0.1500001")).await, 2, &["input=0.1500001"]);
}

#[tokio::test]
async fn a_tiny_cap_can_be_exported_and_copied() {
    let (node, other) = (Node::start().await, Node::start().await);
    let client = &node.client;
    for line in [
        "template create old --match old:* --spend 0.01/month",
        "template create new --match new:* --spend 9/month",
        "resource create old:a --spend 0.02/month",
        "resource set-usage old:a spend_per_month=0.005",
        "resource copy-usage old:* new:*",
    ] {
        assert_exit(&cli(client, line).await, 0);
    }
    let copied = field(client, "new:a/usage", "/limits/spend_per_month").await;
    assert_eq!([&copied["quota"], &copied["used"]], [20_000, 5_000]);

    for read in ["template get old --json", "resource get old:a --json"] {
        let export = assert_exit(&cli(client, read).await, 0);
        assert_exit(&apply(&other.client, &export).await, 0);
        // An edit of the export is checked like any other change.
        let mut edited: Value = serde_json::from_str(&export).unwrap();
        edited["limits"]["spend_per_month"]["quota"] = json!(50);
        assert_stderr(&apply(&other.client, &edited.to_string()).await, 1, &["50 means 0.00005"]);
    }
    assert_eq!(field(&other.client, "old:a", "/limits/spend_per_month/quota").await, 20_000);
}

#[tokio::test]
async fn a_preset_takes_the_price_of_every_billed_dimension() {
    let node = Node::start().await;
    let create = "resource create m --preset openai --price searches=10000,seconds=100,characters=15 \
        --price code_tool_calls=30000,audio_output=80,fast_us_cache_write_1h=9";
    assert_exit(&cli(&node.client, create).await, 0);
}
