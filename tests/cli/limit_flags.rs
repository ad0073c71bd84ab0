//! `set` takes the limit flags of `create`.

use super::{assert_exit, assert_stderr, cli, node_with_one_slot};

#[tokio::test]
async fn set_gives_the_definition_that_create_would() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    // The flags that stay, those that are replaced, and those of `set`.
    let cases = [
        ("--concurrency 2", "--rate 2/1s", "--rate 5/2s"),
        ("--rate 2/1s", "--concurrency 2", "--concurrency 3 --load-rate 9k/1s --max-wait 5m"),
        ("--rate 2/1s", "", "--burst 7"),
        ("", "--rate 2/1s", "--rate 3/1s --burst 7"),
        ("--load-rate 50/1s", "", "--burst 1000"),
        ("--concurrency 2", "", "--load-rate 50/1s --burst 1000"),
        ("--time-zone Asia/Tokyo", "--calendar 5/day", "--calendar 9/day --calendar 99/month"),
        ("--calendar 5/day", "", "--spend 9/month --time-zone Asia/Tokyo"),
        ("--preset openai --tpm 9k", "--rpm 500", "--rpm 1000"),
        ("--preset anthropic", "", "--rpm 1 --itpm 2k --otpm 3k"),
        ("--rpm 5", "--preset gemini", "--preset gemini --tpm 9k --rpd 50"),
    ];
    for (nth, (kept, old, new)) in cases.into_iter().enumerate() {
        let kind = ["resource", "template"][nth % 2];
        let pattern = |name| {
            if kind == "template" { format!("--match {name}{nth}:*") } else { String::new() }
        };
        for line in [
            format!("{kind} create a{nth} {} {kept} {old}", pattern("a")),
            format!("{kind} set a{nth} {new}"),
            format!("{kind} create b{nth} {} {kept} {new}", pattern("b")),
        ] {
            assert_exit(&cli(client, &Vec::from_iter(line.split_whitespace()).join(" ")).await, 0);
        }
        let changed = client.get(&format!("/v1/{kind}s/a{nth}")).await.body;
        let created = client.get(&format!("/v1/{kind}s/b{nth}")).await.body;
        for field in ["limits", "queue"] {
            assert_eq!(changed[field], created[field], "{new}");
        }
    }
}

#[tokio::test]
async fn a_change_that_misses_its_limit_gets_advice() {
    let node = node_with_one_slot().await;
    for (arguments, exit, advice) in [
        ("--tpm 5", 1, "--preset openai"),
        ("--preset openai", 2, "--rpm"),
        ("--time-zone UTC", 2, "needs a calendar limit"),
        ("--rate 1/1s rate.quota=2", 2, "more than once"),
        ("quota=7", 2, "rate.quota"),
        ("placement=global", 1, "new name"),
        ("--concurrency 3", 2, "slots would still allow only 1. Set slots.quota=3"),
        ("--concurrency 1", 0, ""),
        ("--concurrency 3", 2, "slots=null"),
        ("--concurrency 3 slots=null", 0, ""),
        ("--max-wait 1m", 0, ""),
        ("--rate 2/1m", 0, "queue.max_wait=65s"),
        ("rate.window=1h rate.cost=load", 0, "queue.max_wait=3900s"),
        ("--rate 2/1h", 2, "set rate.cost=one first"),
        ("--fail-fast", 2, "queue.fail_fast=true"),
        ("--usage-days 5", 2, "usage_days=N"),
        ("prices.input=3", 1, "write 3000000"),
    ] {
        assert_stderr(
            &cli(&node.client, &format!("resource set r {arguments}")).await,
            exit,
            &[advice],
        );
    }
}

#[tokio::test]
async fn region_is_an_alias_of_placement() {
    let node = node_with_one_slot().await;
    assert_exit(&cli(&node.client, "resource create far --rate 1/1s --placement global").await, 0);
    let listed = assert_exit(&cli(&node.client, "resource list --placement global").await, 0);
    assert!(listed.contains("far") && !listed.contains("slots"), "{listed}");
    let unknown = cli(&node.client, "resource list --placement mars").await;
    assert_stderr(&unknown, 1, &["there is no placement mars", "global, local"]);
}

#[tokio::test]
async fn a_large_burst_explains_what_remains() {
    let node = node_with_one_slot().await;
    assert_exit(&cli(&node.client, "resource set r --rate 30/1d --burst 40").await, 0);
    let table = assert_exit(&cli(&node.client, "resource set-usage r rate=30").await, 0);
    assert!(table.contains("rate has yet to refill 30 of its burst of 40"), "{table}");
}
