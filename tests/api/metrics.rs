//! `GET /metrics`.

use crate::harness::{Node, concurrency, eventually, rate};
use futures::future::join_all;
use ratequeue_test_clock::simulate;
use serde_json::json;

/// Returns the labels and the value of each sample of a metric.
pub fn samples<'a>(text: &'a str, name: &str) -> Vec<(&'a str, f64)> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix(name))
        .filter(|rest| rest.starts_with(['{', ' ']));
    lines
        .map(|rest| {
            rest.rsplit_once(' ').map(|(labels, value)| (labels, value.parse().unwrap())).unwrap()
        })
        .collect()
}

/// Returns the value of the only sample of a metric that has all of these labels.
pub fn sample(text: &str, name: &str, labels: &[&str]) -> f64 {
    let found: Vec<_> = samples(text, name)
        .into_iter()
        .filter(|(sample_labels, _)| labels.iter().all(|label| sample_labels.contains(label)))
        .collect();
    assert_eq!(found.len(), 1, "{name} {labels:?} in:\n{text}");
    found[0].1
}

#[tokio::test]
async fn metrics_show_activity_but_no_lease_ids_or_idempotency_keys() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(2)).await;
    let held = client.post_idempotent("/v1/resources/r/acquire", "secret-key", json!({})).await;
    client.granted("r", json!({})).await;
    client.waiting("r", json!({})).await;

    client.acquire("r", json!({})).await.problem(429, "limit-exceeded");
    let metrics = eventually("both grants are counted", || async {
        let response = client.get("/metrics").await;
        let granted =
            samples(&response.text, "ratequeue_acquires_total").iter().any(|(_, n)| *n == 2.0);
        granted.then_some(response)
    })
    .await;

    assert!(metrics.header("content-type").unwrap().starts_with("text/plain"));
    let text = &metrics.text;
    let r = "resource=\"r\"";
    assert_eq!(sample(text, "ratequeue_acquires_total", &[r, "outcome=\"granted\""]), 2.0);
    assert_eq!(sample(text, "ratequeue_acquires_total", &[r, "outcome=\"refused\""]), 1.0);
    assert_eq!(sample(text, "ratequeue_queue_depth", &[r]), 1.0);

    assert_eq!(sample(text, "ratequeue_held", &[r]), 2.0);
    assert_eq!(sample(text, "ratequeue_utilization_ratio", &[r, "limit=\"slots\""]), 1.0);
    assert_eq!(sample(text, "ratequeue_acquire_wait_seconds_count", &[]), 2.0);
    assert!(!samples(text, "ratequeue_acquire_wait_seconds_bucket").is_empty());
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        assert!(line.starts_with("ratequeue_") || line.starts_with("process_"), "{line}");
    }

    for id in [held.id(), "secret-key".to_owned()] {
        let tail = id.trim_start_matches("local.");
        assert!(!text.contains(tail), "an id is in the metrics");
    }

    // A deleted resource disappears from the metrics.
    client.delete("/v1/resources/r").await.is(204);
    eventually("the resource is gone from the metrics", || async {
        (!client.get("/metrics").await.text.contains(r)).then_some(())
    })
    .await;
}

/// Creates the resources, 50 at a time.
async fn create_all(node: &Node, names: &[String]) {
    for names in names.chunks(50) {
        join_all(names.iter().map(|name| node.client.create(name, concurrency(1)))).await;
    }
}

/// Waits until a sample has this name and these labels, and returns all metrics.
async fn metrics_with(node: &Node, name: &str, labels: &[&str]) -> String {
    eventually(&format!("{name} has {labels:?}"), || async {
        let text = node.client.get("/metrics").await.is(200).text.clone();
        let found = samples(&text, name)
            .iter()
            .any(|(sample_labels, _)| labels.iter().all(|label| sample_labels.contains(label)));
        found.then_some(text)
    })
    .await
}

#[tokio::test]
async fn metrics_show_remaining_capacity_refunds_and_debits() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", rate(100, 600_000)).await;
    // The first lease is refunded 20 units, and the second is debited 3.
    for (load, used) in [(30, 10), (5, 8), (20, 20)] {
        let lease = client.granted("r", json!({"load": load})).await;
        let release = format!("/v1/leases/{}/release", lease.id());
        client.post(&release, json!({"used": used})).await.is(200);
    }
    client.granted("r", json!({"load": 50})).await;
    client.waiting("r", json!({"load": 40})).await;

    let r = "resource=\"r\"";
    let limit = [r, "limit=\"tpm\""];
    let text = metrics_with(&node, "ratequeue_refunded_units_total", &limit).await;
    assert_eq!(sample(&text, "ratequeue_refunded_units_total", &limit), 20.0);
    assert_eq!(sample(&text, "ratequeue_debited_units_total", &limit), 3.0);
    assert_eq!(sample(&text, "ratequeue_limit_quota", &limit), 100.0);
    // 10 + 8 + 20 + 50 = 88 of the 100 units are used, so the load of 40 waits.
    assert_eq!(sample(&text, "ratequeue_limit_remaining", &limit), 12.0);
    assert_eq!(sample(&text, "ratequeue_utilization_ratio", &limit), 0.88);
    assert_eq!(sample(&text, "ratequeue_queue_load", &[r]), 40.0);
    assert!(sample(&text, "ratequeue_oldest_wait_seconds", &[r]) < 10.0);
}

#[tokio::test]
async fn metrics_show_decision_and_disk_latency() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(100)).await;
    let group = ["group=\"local\""];
    let read = async || client.get("/metrics").await.is(200).text.clone();
    let before = read().await;
    join_all((0..50).map(|_| client.granted("r", json!({})))).await;

    let decisions = |text: &str| sample(text, "ratequeue_decision_seconds_count", &group);
    let after = eventually("the decisions are counted", async || {
        Some(read().await).filter(|text| decisions(text) >= decisions(&before) + 50.0)
    })
    .await;

    let increase = |name: &str| sample(&after, name, &group) - sample(&before, name, &group);
    // The 50 commands are batched into at most 50 log entries. An entry waits for at least one
    // fsync, and each command waits for its entry.
    assert!(increase("ratequeue_entry_commands_sum") >= 50.0);
    assert!(increase("ratequeue_entry_commands_count") <= 50.0);
    assert!(increase("ratequeue_log_durable_seconds_count") >= 1.0);
    assert!(increase("ratequeue_log_fsyncs_total") >= 1.0);
    // The mean duration of one fsync, in seconds.
    let fsync =
        increase("ratequeue_log_fsync_seconds_total") / increase("ratequeue_log_fsyncs_total");
    assert!(fsync > 0.0 && fsync < 10.0, "{fsync}");
    assert!(increase("ratequeue_decision_seconds_sum") > 0.0);
}

#[tokio::test]
async fn metrics_show_the_busiest_resources_and_count_the_omitted() {
    let node = Node::with_flags(&["--metrics-pin=zzz-pinned,not-there"]).await;
    let client = &node.client;
    let idle: Vec<String> = (0..1_004).map(|n| format!("idle-{n:04}")).collect();
    create_all(&node, &idle).await;
    client.create("zzz-busy", concurrency(1)).await;
    client.create("zzz-pinned", concurrency(1)).await;
    client.granted("zzz-busy", json!({})).await;
    let busy = "resource=\"zzz-busy\"";
    let text =
        metrics_with(&node, "ratequeue_acquires_total", &[busy, "outcome=\"granted\""]).await;

    // The metrics list 1,000 resources. The busy resource has counters and gauges, and the pinned
    // resource is listed too. Idle resources fill the rest of the list in name order.
    let pinned = "resource=\"zzz-pinned\"";
    assert_eq!(sample(&text, "ratequeue_held", &[pinned]), 0.0);
    assert!(!text.contains("not-there"));
    for (name, outcome) in
        [("ratequeue_acquires_total", "granted"), ("ratequeue_leases_ended_total", "expired")]
    {
        sample(&text, name, &[busy, &format!("outcome=\"{outcome}\"")]);
    }
    assert_eq!(sample(&text, "ratequeue_held", &[busy]), 1.0);
    assert_eq!(sample(&text, "ratequeue_queue_depth", &["resource=\"idle-0000\""]), 0.0);
    let other = "resource=\"(other)\"";
    // The remaining 6 of the 1,006 resources are summed in one more series, `(other)`.
    assert_eq!(samples(&text, "ratequeue_held").len(), 1_000 + 1);
    assert_eq!(sample(&text, "ratequeue_held", &[other]), 0.0);
    assert_eq!(sample(&text, "ratequeue_metrics_resources_left_out", &["group=\"local\""]), 6.0);
    assert_eq!(sample(&text, "ratequeue_metrics_resources_left_out", &["group=\"global\""]), 0.0);

    // The busy resource stays listed even when more than 1,000 others, whose names sort before it,
    // become active.
    for names in idle.chunks(50) {
        join_all(names.iter().map(|name| client.granted(name, json!({})))).await;
        client.acquire("zzz-busy", json!({})).await.problem(429, "limit-exceeded");
    }
    let granted = "outcome=\"granted\"";
    let sum = |text: &str, name: &str, label: &str| -> f64 {
        samples(text, name)
            .into_iter()
            .filter(|(sample_labels, _)| sample_labels.contains(label))
            .map(|(_, n)| n)
            .sum()
    };
    // The 1,004 formerly idle resources and the busy one have one grant each.
    let text = eventually("every grant is counted", || async {
        let text = client.get("/metrics").await.is(200).text.clone();
        (sum(&text, "ratequeue_acquires_total", granted) == 1_005.0).then_some(text)
    })
    .await;
    assert_eq!(sample(&text, "ratequeue_acquires_total", &[busy, granted]), 1.0);
    assert_eq!(sample(&text, "ratequeue_acquires_total", &[other, granted]), 5.0);
    // The pinned resource is listed in addition to the 1,000 busiest.
    assert_eq!(sample(&text, "ratequeue_acquires_total", &[pinned, granted]), 0.0);
    // There are 5 outcomes for each of the 1,000 busiest, the pinned resource and `(other)`.
    assert_eq!(samples(&text, "ratequeue_acquires_total").len(), 5 * (1_000 + 1 + 1));
    assert_eq!(samples(&text, "ratequeue_held").len(), 1_000 + 1 + 1);
    assert_eq!(sum(&text, "ratequeue_held", ""), 1_005.0);
}

#[tokio::test]
async fn metrics_list_the_busiest_and_the_fullest_instances_of_each_template() {
    simulate!();
    let node = Node::with_flags(&["--metrics-pin=user:pinned"]).await;
    let client = &node.client;
    for name in ["user", "vendor"] {
        client
            .define(name, json!({"match": format!("{name}:*"), "limits": rate(100, 600_000)}))
            .await;
    }
    // One scrape examines the first 1,000 instances by name. The instances that the test looks for
    // sort after those.
    let mut loads: Vec<_> = (0..1_100).map(|n| (format!("user:{n}"), 10)).collect();
    let special = [("user:full", 90), ("user:pinned", 95), ("vendor:quiet", 1)];
    loads.extend(
        special
            .into_iter()
            .chain([("user:busy", 1); 5])
            .map(|(name, load)| (name.to_owned(), load)),
    );
    for chunk in loads.chunks(256) {
        let items: Vec<_> =
            chunk.iter().map(|(name, load)| json!({"resource": name, "load": load})).collect();
        client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    }

    let utilization = "ratequeue_utilization_ratio";
    metrics_with(&node, utilization, &["user:busy"]).await;
    let text = metrics_with(&node, utilization, &["user:full"]).await;
    for (name, expected) in
        [("user:full", 0.9), ("user:pinned", 0.95), ("user:busy", 0.05), ("vendor:quiet", 0.01)]
    {
        assert_eq!(sample(&text, utilization, &[name]), expected, "{name}");
    }
    // The 100 busiest and the 100 fullest instances are listed, and the two sets may overlap.
    assert!((100..=200).contains(&samples(&text, "ratequeue_instance_held").len()));
    // Each of the 1,100 + 3 + 5 leases is counted once.
    assert_eq!(samples(&text, "ratequeue_held").iter().map(|(_, n)| n).sum::<f64>(), 1_108.0);

    // An override takes its leases out of the template's sum. This one has used 90 of 200 units.
    client.patch("/v1/resources/user:full", json!({"limits": rate(200, 600_000)})).await.is(200);
    let text = metrics_with(&node, "ratequeue_held", &["user:full"]).await;
    assert_eq!(sample(&text, utilization, &["user:full"]), 0.45);
    assert!(!text.contains("ratequeue_instance_held{resource=\"user:full\""));
}

/// The metrics list only the 100 fullest instances. A low budget, which here means an instance that
/// has used 80% of a limit of a day or longer, ranks above all that are fuller on a shorter limit.
#[tokio::test]
async fn metrics_list_a_low_daily_budget_ahead_of_fuller_hourly_limits() {
    let node = Node::start().await;
    let limits = json!({
        "hour": {"kind": "rate", "quota": 100, "window_ms": 3_600_000, "cost": "input"},
        "day": {"kind": "rate", "quota": 100, "window_ms": 86_400_000, "cost": "output"},
    });
    node.client.define("users", json!({"match": "user:*", "limits": limits})).await;
    // Each tuple is a name, its usage of `hour` and its usage of `day`.
    let loads = (0..110).map(|n| (n.to_string(), 90, 1));
    let special = [("budget".to_owned(), 1, 80), ("saturated".to_owned(), 100, 0)];
    let items: Vec<_> = loads.chain(special).map(|(name, input, output)| {
        json!({"resource": format!("user:{name}"), "load": {"input": input, "output": output}})
    }).collect();
    node.client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    for name in ["user:budget", "user:saturated"] {
        metrics_with(&node, "ratequeue_utilization_ratio", &[name]).await;
    }
}

/// Low budgets (80% used) and exhausted ones (99%) share the 100 places for the fullest instances
/// equally. Another 100 places go to the busiest instances.
#[tokio::test]
async fn metrics_list_low_budgets_beside_exhausted_ones_and_other_templates() {
    let node = Node::start().await;
    for name in ["tenant", "user"] {
        let template = json!({"match": format!("{name}:*"), "limits": rate(1_000, 86_400_000)});
        node.client.define(name, template).await;
    }
    // All instances are equally busy, and ties are broken by name. The budgets that are running low
    // (80% used) sort too late for that, so they can be listed only because of their usage.
    for (prefix, count, load) in [
        ("tenant:empty", 150, 995),
        ("user:", 150, 1),
        ("tenant:low", 49, 800),
        ("tenant:z", 1, 800),
    ] {
        let items: Vec<_> =
            (0..count).map(|n| json!({"resource": format!("{prefix}{n}"), "load": load})).collect();
        node.client.post("/v1/acquire:batch", json!({"items": items})).await.is(200);
    }
    let text = metrics_with(&node, "ratequeue_instance_held", &["tenant:z0"]).await;
    let listed = |prefix| text.matches(&format!("instance_held{{resource=\"{prefix}")).count();
    assert_eq!(listed("tenant:low"), 49);
    assert!(listed("tenant:empty") >= 50 && listed("") <= 200);
}

#[tokio::test]
async fn each_priority_has_its_own_waits() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    client.create("r", concurrency(1)).await;
    let chat = client.granted("r", json!({"priority": 0})).await;
    client.waiting("r", json!({"priority": 9})).await;
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    client.release(&chat.id()).await;

    let of = |text: &str, part: &str, priority: u8| {
        let name = format!("ratequeue_priority_wait_seconds_{part}");
        sample(text, &name, &[&format!("priority=\"{priority}\"")])
    };
    let text = eventually("both grants are counted", async || {
        let text = client.get("/metrics").await.text;
        (of(&text, "count", 9) == 1.0).then_some(text)
    })
    .await;
    assert_eq!(
        [of(&text, "count", 0), of(&text, "sum", 0), of(&text, "count", 5)],
        [1.0, 0.0, 0.0]
    );
    assert!(of(&text, "sum", 9) >= 0.04, "{text}");
    assert!(text.lines().filter(|line| line.starts_with("ratequeue_priority_wait")).count() <= 200);
}
