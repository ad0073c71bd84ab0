//! `ratequeue usage`.

use futures::future::join_all;
use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli};
use crate::harness::{Client, Node};

/// Runs `ratequeue usage` from a date before any usage, and returns stdout.
async fn usage(client: &Client, flags: &str) -> String {
    assert_exit(&cli(client, &format!("usage --from 2020-01-01 {flags}")).await, 0)
}

#[tokio::test]
async fn usage_is_filtered_summed_and_exported() {
    let node = Node::start().await;
    let client = &node.client;
    assert_stderr(&cli(client, "usage").await, 0, &["no usage found", "tenant, use --lane"]);
    for resource in ["a --price input=2.50,output=10,cache_read=2.50", "b"] {
        let create = format!("resource create {resource} --load-rate 1M/h --usage-days 2");
        assert_exit(&cli(client, &create).await, 0);
    }
    // `M%C3%BCller` is the encoding of `Müller`. A spreadsheet would run `=1+1` as a formula, so
    // the CSV must quote it. Only `a` has prices: its lease costs 300 * 2.50 + 100 * 10 = 1,750
    // millionths.
    for (resource, lane) in [("a", "M%C3%BCller"), ("b", "M%C3%BCller"), ("b", "=1+1")] {
        let body = json!({"lane": lane, "load": {"input": 3_000, "output": 1_000}});
        let id = client.granted(resource, body).await.id();
        let used = json!({"used": {"input": 300, "output": 100}});
        client.post(&format!("/v1/leases/{id}/release"), used).await.is(200);
    }

    let rows: Value = serde_json::from_str(&usage(client, "--json").await).unwrap();
    assert_eq!(rows, client.get("/v1/usage?from=2020-01-01").await.body["items"]);
    assert_eq!(
        usage(client, "--by lane").await,
        "LANE     LEASES  ESTIMATED  USED  SPEND    DIMENSIONS            BILLED\n\
         =1+1     1       0          400   -        input=300,output=100  -\n\
         Müller   2       0          800   0.00175  input=600,output=200  input=300,output=100\n\
         (total)  3       0          1200  0.00175\n"
    );
    assert_eq!(
        usage(client, "--by lane,resource --csv").await,
        "lane,resource,leases,estimated,used,spend,used_input,used_output,estimated_spend,\
         billed_input,billed_output\n\
         '=1+1,b,1,0,400,,300,100,,0,0\n\
         M%C3%BCller,a,1,0,400,0.001750,300,100,0.000000,300,100\n\
         M%C3%BCller,b,1,0,400,,300,100,,0,0\n"
    );
    let filtered = usage(client, "--prefix b* --lane Müller --by resource --csv").await;
    assert_eq!(filtered.lines().skip(1).collect::<Vec<_>>(), ["b,1,0,400,,300,100,"]);
    assert_eq!(usage(client, "--to 2020-01-31 --json").await, "[]\n");
    assert_stderr(&cli(client, "usage --from 01/02/2026").await, 1, &["from"]);
}

#[tokio::test]
async fn a_report_itemizes_the_bills_and_names_the_missing_prices() {
    let node = Node::start().await;
    let client = &node.client;
    let create = "resource create r --rate 1M/h --price input=1000000";
    assert_exit(&cli(client, create).await, 0);
    for (lane, flags, spend) in [
        ("a", "--billed input=2,searches=1", "2.00"),
        ("a", "--billed input=1,flex_input=4", "5.00"),
        ("b", "--billed input=9 --spend 0.25", "0.25"),
        ("b", "--spend 3 --estimated", "3.00"),
    ] {
        let id = client.granted("r", json!({"lane": lane, "load": {}})).await.id();
        let released = assert_exit(&cli(client, &format!("lease release {id} {flags}")).await, 0);
        assert!(released.ends_with(&format!("spend {spend}\n")), "{released}");
    }
    assert_exit(&cli(client, "lease release local.1 --spend 1 --unused").await, 2);

    let table = usage(client, "--by lane").await;
    let cells = |line: &str| line.split_whitespace().skip(6).collect::<Vec<_>>().join(" ");
    assert_eq!(
        table.lines().take(3).map(cells).collect::<Vec<_>>(),
        [
            "ESTIMATED_SPEND BILLED UNPRICED",
            "4.00 flex_input=4,input=3,searches=1 flex_input,searches",
            "3.00 input=9 -"
        ]
    );
    let csv = usage(client, "--by resource --csv").await;
    let lines: Vec<_> = csv.lines().collect();
    assert!(lines[0].ends_with("spend,billed_flex_input,billed_input,billed_searches,unpriced"));
    assert!(lines[1].ends_with(",7.000000,4,12,1,flex_input searches"), "{csv}");
}

#[tokio::test]
async fn usage_reads_every_page() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&cli(client, "resource create r --rate 1M/h --usage-days 2").await, 0);
    // 5 * 210 = 1,050 lanes have one row each, which is more than a page.
    join_all((0..5).map(async |batch| {
        let item = |n| json!({"resource": "r", "lane": format!("{batch}-{n}")});
        let items: Vec<_> = (0..210).map(item).collect();
        let granted = client.post("/v1/acquire:batch", json!({"items": items})).await;
        let leases = granted.body["items"].as_array().unwrap().iter();
        let items: Vec<_> = leases.map(|lease| json!({"id": lease["id"]})).collect();
        client.post("/v1/release:batch", json!({"items": items})).await.is(200);
    }))
    .await;
    // The columns are resource, leases, estimated leases, used units, spend and estimated spend.
    assert_eq!(
        usage(client, "--by resource --csv").await.lines().last(),
        Some("r,1050,1050,1050,,")
    );
}

#[tokio::test]
async fn a_priced_resource_without_daily_rows_has_totals_with_estimated_spend() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(
        &cli(client, "resource create r --rate 1M/h --price load=1000000 --usage-days 0").await,
        0,
    );
    // Each unit costs 1.00. The second lease reports no usage, so its load of 5 is the estimate.
    for report in [json!({"used": 2}), json!({})] {
        let lease = client.granted("r", json!({"lane": "0042", "load": 5})).await;
        client.release_with(&lease, report).await.is(200);
    }
    assert_eq!(
        usage(client, "--by lane").await,
        "LANE  LEASES  ESTIMATED  USED  SPEND  DIMENSIONS  ESTIMATED_SPEND  BILLED\n\
         0042  2       1          7     7.00   -           5.00             load=2\n"
    );
    let csv = cli(client, "usage --from 2020-01-01 --by lane --csv").await;
    assert!(assert_exit(&csv, 0).ends_with("\n0042,2,1,7,7.000000,5.000000,2\n"));
    assert_stderr(&csv, 0, &["the lane 0042 as a number"]);
}

#[tokio::test]
async fn a_report_with_a_gap_prints_what_it_has_and_fails() {
    let node = Node::start().await;
    let client = &node.client;
    for (name, days, load) in [("daily", 35, 2), ("monthly", 0, 7)] {
        let limits = json!({"slots": {"kind": "concurrency", "quota": 100}});
        let prices = json!({"load": 1_000_000_000_000_u64});
        client.define(name, json!({"limits": limits, "prices": prices, "usage_days": days})).await;
        let lease = client.granted(name, json!({"load": load})).await;
        client.release_with(&lease, json!({"used": load})).await.is(200);
    }

    for format in ["--by resource,day", "--csv", "--json"] {
        let failed = cli(client, &format!("usage {format}")).await;
        let expected = ["is incomplete", "only monthly rows", "use --by lane.", "--allow-partial"];
        assert!(!assert_stderr(&failed, 1, &expected).contains("warning"));
        assert!(assert_exit(&failed, 1).contains("daily"));

        let allowed = cli(client, &format!("usage {format} --allow-partial")).await;
        assert_stderr(&allowed, 0, &["warning", "only monthly rows"]);
        assert_eq!(allowed.stdout, failed.stdout);
    }
    // The monthly rows cannot serve a part of a month.
    let partial = cli(client, "usage --from 2020-01-15 --by day").await;
    assert_stderr(&partial, 1, &["use --by lane --from 2020-01."]);

    // The gap touches neither the monthly rows, nor other resources, nor other days.
    assert!(usage(client, "--by lane --csv").await.contains("default,2,0,9,9.000000"));
    for flags in ["--prefix daily", "--to 2020-01-31"] {
        assert_eq!(assert_stderr(&cli(client, &format!("usage --json {flags}")).await, 0, &[]), "");
    }
}

#[tokio::test]
async fn rejects_a_dot_as_thousands_separator_and_the_deletion_of_budget_usage() {
    let node = Node::start().await;
    let client = &node.client;
    let create = async |flags: &str| cli(client, &format!("template create {flags}")).await;
    assert_stderr(&create("all --match t:* --spend 1.000/month").await, 2, &["Write 1000 or 1.00"]);
    assert!(create("all --match t:* --spend 1.00/month").await.stderr.is_empty());
    assert!(
        create("pro --match t:pro:* --spend 0.125/day --spend 1.50/month").await.stderr.is_empty()
    );
    // `all` already has this pattern.
    assert_stderr(
        &create("new --match t:* --spend 9/month").await,
        1,
        &["belongs to the template all"],
    );
    for tenant in ["t:globex", "t:pro:acme"] {
        assert_exit(&cli(client, &format!("resource pause {tenant} --create")).await, 0);
    }
    // Deleting `pro` resets nothing, because its instance moves to `all`, which then has both.
    assert!(cli(client, "template delete pro").await.stderr.is_empty());
    let lost = ["the pause of t:globex, and that of 1 more name", "--discard-usage"];
    assert_stderr(&cli(client, "template delete all").await, 1, &lost);
}
