//! The commands, the metrics and `doctor` show a resource's placement, and warn about the cost of
//! using it from a distant region.

use std::process::Output;

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::{AP, EU, US, local_regions};
use crate::cluster::{Cluster, GLOBAL, assert_failure, assert_success, stderr, stdout};
use crate::harness::{eventually, rate, run};

/// Runs a command against one node.
async fn run_at(cluster: &Cluster, node: u64, args: &[&str]) -> Output {
    run(&[args, &["--url", &cluster.urls([node])]].concat(), &[]).await
}

async fn apply(cluster: &Cluster, node: u64, yaml: &str, flags: &[&str]) -> Output {
    let file = cluster.file.with_file_name("limits.yaml");
    std::fs::write(&file, yaml).unwrap();
    run_at(cluster, node, &[&["resource", "apply", file.to_str().unwrap()], flags].concat()).await
}

#[tokio::test]
async fn the_commands_require_a_placement_and_print_an_inherited_one() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let (in_eu, required) = (format!("placement: \"{EU}\""), ["placement is required", EU, US]);
    let template = ["template", "create", "ai", "--match", "ai/*", "--rate", "9/1m"];
    assert_failure(&run_at(&cluster, 1, &template).await, 1, &required);
    let placed = run_at(&cluster, 1, &[&template[..], &["--placement", EU]].concat()).await;
    assert!(assert_success(&placed).contains(&in_eu));
    let create =
        async |name| run_at(&cluster, 2, &["resource", "create", name, "--rate", "9/1m"]).await;
    assert_failure(&create("own").await, 1, &required);
    // An override has the placement of its template.
    assert!(assert_success(&create("ai/large").await).contains(&in_eu));

    let file = "resources:\n  partner: {rate: 600/1m}\n";
    let confirmed = format!("resources:\n  partner: {{rate: 600/1m, placement: {EU}}}\n");
    for flags in [&["--dry-run"][..], &[]] {
        assert_failure(&apply(&cluster, 1, file, flags).await, 1, &required);
        assert!(assert_success(&apply(&cluster, 1, &confirmed, flags).await).contains(&in_eu));
    }
    // A resource that exists needs no placement.
    assert_eq!(stderr(&apply(&cluster, 1, file, &[]).await), "");
    // The same file warns in another region, unless it states the placement.
    let elsewhere = apply(&cluster, 2, file, &[]).await;
    assert_success(&elsewhere);
    assert!(stderr(&elsewhere).contains(&format!("partner lives in region {EU}")), "{elsewhere:?}");
    assert_eq!(stderr(&apply(&cluster, 2, &confirmed, &[]).await), "");
}

#[tokio::test]
async fn apply_continues_past_a_lost_region() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    let file = |quota: u64| {
        let rule = |region: &str| format!("rate: {quota}/1m, placement: {region}");
        let many: String = (0..300).map(|n| format!("  a{n}: {{{}}}\n", rule(AP))).collect();
        let template = format!("  ai: {{match: 'ai/*', {}}}\n", rule(AP));
        format!("templates:\n{template}resources:\n{many}  partner: {{{}}}\n", rule(US))
    };
    assert_success(&apply(&cluster, 2, &file(600), &[]).await);

    cluster.node_mut(3).kill().await;
    let output = apply(&cluster, 2, &file(1200), &[]).await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let errors = stderr(&output);
    // The 300 resources and the template are in AP. Only `partner` can be applied.
    assert_eq!(errors.matches(&format!("Region {AP} is unreachable")).count(), 301, "{errors}");
    assert!(errors.contains("301 of 302 could not be applied"), "{errors}");
    let partner = cluster.at(2).get("/v1/resources/partner").await;
    assert_eq!(partner.is(200).body["limits"]["rate"]["quota"], 1200);
}

#[tokio::test]
async fn doctor_finds_a_resource_that_is_mostly_used_from_another_region() {
    let cluster = local_regions(&[(EU, 1), (US, 1), (AP, 1)]).await;
    let template =
        ["template", "create", "ai", "--match", "ai/*", "--rate", "900/1m", "--placement", EU];
    assert_success(&run_at(&cluster, 1, &template).await);
    cluster.at(1).create_in("mostly-local", EU, rate(900, 60_000)).await;
    // Both the template and `mostly-local` are placed in the EU. US clients get all grants of the
    // template, but only half of those of `mostly-local`.
    for n in 0..12 {
        let instance = format!("ai%2Fmodel-{n}");
        for (node, name) in [(2, &*instance), (2, "mostly-local"), (1, "mostly-local")] {
            cluster.at(node).granted(name, json!({})).await;
        }
    }

    let metrics = cluster.at(2).get("/metrics").await.text;
    let line = format!("ratequeue_relayed_grants_total{{resource=\"ai/*\",region=\"{EU}\"}} 12\n");
    assert!(metrics.contains(&line), "{metrics}");
    let expected = format!("ai/* lives in {EU}, but 100 % of its grants went to {US}");
    let is_reported = async || {
        let report = stdout(&run_at(&cluster, 1, &["doctor"]).await);
        (report.contains(&expected) && !report.contains("mostly-local")).then_some(())
    };
    eventually("doctor reports only the template", is_reported).await;
}

/// A global grant can reach its client some time after it was charged: up to 650 ms in this
/// cluster. A PUT or PATCH warns if a limit's window is no longer than that delay.
#[tokio::test]
async fn a_put_warns_if_a_global_limits_window_is_within_the_delivery_delay() {
    simulate!();
    let mut cluster = Cluster::configured_in(&[(EU, 1), (US, 1)]);
    cluster.global = "[global]\nround_trip_ms = 100\n".to_owned();
    cluster.write();
    cluster.start().await;
    cluster.init().await;
    for (placement, window_ms, warns) in
        [(GLOBAL, 650, true), (GLOBAL, 651, false), (EU, 100, false)]
    {
        let body = json!({"placement": placement, "limits": rate(10, window_ms)});
        let put = cluster.at(2).put(&format!("/v1/resources/r{window_ms}"), body).await;
        assert_eq!(put.is(201).text.contains("up to 650 ms after"), warns, "{}", put.text);
    }
    let patch = json!({"limits": {"tpm": {"window_ms": 500}}});
    assert!(cluster.at(1).patch("/v1/resources/r651", patch).await.text.contains("up to 650 ms"));
}
