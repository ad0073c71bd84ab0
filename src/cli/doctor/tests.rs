//! Tests of the findings that `ratequeue doctor` derives from the status and metrics of nodes.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use ratequeue_api::cluster::{
    ClusterView, DiskView, FilesView, HealthProblem, NodeHealth, NodeReport, NodeStanding,
    NodeView, NodesView, RoomView,
};
use ratequeue_limiter::{LEVEL_MAX, LEVEL_SERVED_MIN};
use serde_json::json;

use super::distant::Grants;
use super::faults::fault;
use super::finding::{Finding, Verdict};
use super::findings::{NodeProbe, findings};
use super::voters;
use crate::cli::cluster::PollError;
use crate::node::health::Cause;
use crate::telemetry::notices::{DAY_MS, RENEW_MS};

/// Returns the report of a node without problems, whose clock shows 1,000,000 ms.
fn healthy_report() -> NodeReport {
    let disk = DiskView { free_bytes: 9 << 30, reserve_bytes: 1 << 26, room: RoomView::Enough };
    NodeReport {
        version: "1.0.0".to_owned(),
        uptime_ms: 1,
        ready: true,
        feature_level_max: LEVEL_MAX,
        disk: Some(disk),
        groups: BTreeMap::new(),
        now_ms: Some(1_000_000),
        certificate_ends_ms: Some(1_000_000 + 2 * RENEW_MS),
        files: Some(FilesView { open: 10, max: 1_000 }),
    }
}

/// Returns the probes of three healthy nodes, with node 1 as the leader. In each probe, `view` is
/// the node's view of the cluster, and `seen` has the reports that it collected from all nodes.
fn healthy_probes() -> Vec<NodeProbe> {
    let group = json!({
        "role": "follower", "leader": 1, "term": 4, "settled": true, "followers": {}, "voters": [1, 2, 3],
        "learners": [], "last_log_index": 9, "applied_index": 9, "lag": 0, "feature_level": LEVEL_MAX, "digest": "0"
    });

    let node = |id: u64| NodeView {
        id,
        region: "eu".to_owned(),
        http: format!("http://n{id}:1"),
        peer: format!("n{id}:2"),
    };
    let standing = |id| {
        let NodeView { id, region, http, peer } = node(id);
        let report = Some(healthy_report());
        NodeStanding { node: id, region, http, peer, reachable: true, error: None, report }
    };
    let probe = |id| {
        NodeProbe {
        node: node(id),
        view: Ok(serde_json::from_value(json!({
            "name": "demo", "cluster_id": "c", "node": id, "regions": {}, "groups": {"eu": group.clone()}
        }))
        .unwrap()),
        seen: Ok(NodesView { items: [1, 2, 3].map(standing).into() }),
        health: None,
        notices: Vec::new(),
        polled_at_ms: 1_000_000,
    }
    };
    [1, 2, 3].map(probe).into()
}

/// Applies `inject_fault` to the probes of a healthy cluster, and returns the text of the resulting
/// warnings and failures.
fn problems_after(inject_fault: impl FnOnce(&mut [NodeProbe])) -> String {
    let mut probes = healthy_probes();
    inject_fault(&mut probes);
    let found = findings(&probes);
    found.iter().filter(|found| found.verdict != Verdict::Ok).map(Finding::lines).collect()
}

/// Returns the report that a probed node gave about itself.
fn own_report(probe: &mut NodeProbe) -> &mut NodeReport {
    let id = probe.node.id;
    let items = probe.seen.as_mut().unwrap().items.iter_mut();
    items.into_iter().find(|item| item.node == id).unwrap().report.as_mut().unwrap()
}

#[test]
fn a_healthy_cluster_passes_every_check() {
    let found = findings(&healthy_probes());
    assert!(found.iter().all(|found| found.verdict == Verdict::Ok), "{found:?}");
    // The nodes, the group `eu`, links, versions, disks, open files, clocks and certificates.
    assert_eq!(found.len(), 8);
    assert!(found[1].found.contains("leader 1, 3 voters, tolerates 1 down"));
}

#[test]
fn reports_each_problem_with_its_fix() {
    let dead = problems_after(|nodes| {
        nodes[1].view = Err(PollError::Setup("connection refused".to_owned()))
    });
    assert!(dead.contains("node 2 is unreachable at http://n2:1: connection refused"));
    assert!(dead.contains("replace-node --id 2") && dead.contains("tolerates 0 more down"));

    let partitioned = problems_after(|nodes| {
        let seen = nodes[2].seen.as_mut().unwrap();
        (seen.items[0].reachable, seen.items[0].error) = (false, Some("timed out".to_owned()));
    });
    assert!(
        partitioned.contains("BAD     links")
            && partitioned.contains("node 3 cannot reach node 1 at n1:2")
    );

    type Fault = fn(&mut NodeReport);
    // Each case changes the report of node 1, and has a part of the expected text.
    let faults: [(Fault, &str); 7] = [
        (|report| report.version = "1.1.0".to_owned(), "1.0.0 on [2, 3], 1.1.0 on [1]"),
        (|report| report.disk.as_mut().unwrap().room = RoomView::Low, "BAD     disks"),
        // The free space has fallen to the disk reserve.
        (|report| report.disk.as_mut().unwrap().free_bytes = 1 << 26, "warning disks"),
        (|report| report.files.as_mut().unwrap().open = 801, "801 of 1000 files open"),
        (|report| report.now_ms = Some(1_009_000), "node 1 is 9 s ahead of node 2"),
        (|report| report.certificate_ends_ms = Some(1), "a certificate of node 1 has expired"),
        (|report| report.certificate_ends_ms = Some(1_000_000 + DAY_MS), "expires in 1 day\n"),
    ];
    for (inject_fault, expected) in faults {
        let problems = problems_after(|nodes| inject_fault(own_report(&mut nodes[0])));
        assert!(problems.contains(expected), "{expected}: {problems}");
    }
}

#[test]
fn reports_a_leaderless_group_and_an_unformed_cluster() {
    let edit_view = |probe: &mut NodeProbe, change: fn(&mut ClusterView)| {
        probe.view.as_mut().map(change).unwrap();
    };
    let leaderless = problems_after(|nodes| {
        nodes[1].view = Err(PollError::TimedOut);
        nodes[2].view = Err(PollError::TimedOut);
        edit_view(&mut nodes[0], |view| {
            view.groups.values_mut().for_each(|group| group.leader = None)
        });
    });
    assert!(leaderless.contains("eu has no leader: 1 of 3 voters are reachable"), "{leaderless}");
    assert!(leaderless.contains("backup --data") && !leaderless.contains("replace-node"));

    // Nodes 2 and 3 respond, but have lost their data, so they do not count as voters.
    let wiped = problems_after(|nodes| {
        edit_view(&mut nodes[0], |view| {
            view.groups.values_mut().for_each(|group| group.leader = None)
        });
        nodes[1..].iter_mut().for_each(|node| edit_view(node, |view| view.groups.clear()));
    });
    assert!(wiped.contains("1 of 3 voters") && wiped.contains("backup --data"), "{wiped}");

    let unformed = problems_after(|nodes| {
        nodes.iter_mut().for_each(|node| edit_view(node, |view| view.cluster_id = None));
    });
    assert!(
        unformed.contains("not bootstrapped") && unformed.contains("cluster init"),
        "{unformed}"
    );
}

#[test]
fn a_voter_counts_only_if_the_leader_reaches_it() {
    let after_cut = |from: usize| {
        problems_after(|nodes| nodes[from].seen.as_mut().unwrap().items[2].reachable = false)
    };
    let expected = "2 of 3 voters reachable, tolerates 0 more down";
    assert!(after_cut(0).contains(expected), "{}", after_cut(0));
    assert!(!after_cut(1).contains("tolerates"), "{}", after_cut(1));
}

#[test]
fn a_removed_node_is_deleted_from_the_file_rather_than_replaced() {
    let removed = problems_after(|nodes| {
        for view in nodes.iter_mut().flat_map(|probe| probe.view.as_mut()) {
            view.groups.get_mut("eu").unwrap().voters = vec![1, 2];
            view.groups.insert("global".to_owned(), view.groups["eu"].clone());
        }
        nodes[2].view = Err(PollError::TimedOut);
    });
    assert!(removed.contains("delete it from the cluster file"), "{removed}");
    assert!(!removed.contains("replace-node"), "{removed}");
}

#[test]
fn a_lost_region_is_removed_rather_than_replaced() {
    let lost = problems_after(|nodes| {
        // Node 3 is the only node of its region, and is down.
        nodes[2].node.region = "us".to_owned();
        nodes[2].view = Err(PollError::TimedOut);
    });
    assert!(lost.contains("remove-node --id 3") && !lost.contains("replace-node"), "{lost}");
}

#[test]
fn a_node_that_is_too_old_for_a_rolling_upgrade_needs_a_full_stop() {
    let mixed = problems_after(|nodes| {
        nodes[2].seen.as_mut().unwrap().items[2].report.as_mut().unwrap().feature_level_max =
            LEVEL_SERVED_MIN - 1;
    });
    assert!(mixed.contains("nodes [3] are too old") && mixed.contains("stop all nodes"), "{mixed}");
}

#[test]
fn a_metric_gets_a_warning_once_it_reaches_its_threshold() {
    for (metric, healthy, faulty) in
        [("checkpoint_read_errors_total", "0", "1"), ("fast_settle_failing_seconds", "4.9", "5")]
    {
        // `fault` takes a node id and one line of that node's metrics.
        let fault_at = |value| fault(2, &format!("ratequeue_{metric}{{group=\"eu\"}} {value}"));
        assert_eq!(fault_at(healthy), None);
        assert!(fault_at(faulty).unwrap().found.starts_with("eu: node 2 "), "{metric}");
    }
}

#[test]
fn a_usage_table_gets_a_warning_when_80_percent_full() {
    // The daily table holds 1,000,000 rows, and the monthly table 1,500,000.
    for (metric, rows) in [("usage_rows", 800_000), ("usage_monthly_rows", 1_200_000)] {
        let fault_at = |rows| fault(1, &format!("ratequeue_{metric}{{group=\"eu\"}} {rows}"));
        assert_eq!(fault_at(rows - 1), None);
        assert!(fault_at(rows).unwrap().found.contains(&format!("table has {rows} of")));
    }
}

#[test]
fn a_wiped_member_is_reported_once_and_not_as_a_broken_link() {
    let wiped = problems_after(|nodes| {
        let view = nodes[1].view.as_mut().unwrap();
        (view.cluster_id, view.groups) = (None, BTreeMap::new());
        // Node 2 has lost its cluster id, so it and the other nodes cannot reach each other.
        for probe in nodes {
            let own_id = probe.node.id;
            let others = probe.seen.as_mut().unwrap().items.iter_mut();
            others.for_each(|other| other.reachable = (own_id == 2) == (other.node == 2));
        }
    });
    assert_eq!(wiped.matches("BAD").count(), 1, "{wiped}");
    assert!(wiped.contains("data directory is empty") && wiped.contains("replace-node --id 2"));
}

#[test]
fn the_global_voters_get_a_warning_only_if_another_set_would_tolerate_more_failures() {
    let all: Vec<u64> = (1..=9).collect();
    // Each letter of `regions` is the region of one node, in the order of the ids from 1.
    // `voting` has the ids of the global voters, and `expected` is a part of the warning, if any.
    for (regions, voting, expected) in [
        ("aaa", &[1, 2, 3][..], None),
        ("aaaaa", &[1, 2, 3], Some("two failures")),
        ("aaaaaaa", &[1, 2, 3, 4, 5], None),
        ("aaabbb", &[1, 2, 4, 5], Some("region a or b would")),
        ("aaab", &[1, 2, 4], Some("region a would")),
        ("aaabbbc", &[1, 4, 7], Some("two failures")),
        ("aaabbbc", &all[..7], None),
        ("aabbc", &[1, 3, 5], None),
        ("aaabbbccc", &[1, 4, 7], Some("cluster rebalance")),
        ("aaabbbccc", &all, None),
    ] {
        let probe = healthy_probes().remove(0);
        let node = |(region, id): (char, u64)| NodeView {
            id,
            region: region.into(),
            ..probe.node.clone()
        };
        let members: Vec<NodeView> = regions.chars().zip(1..).map(node).collect();
        let mut global = probe.view.unwrap().groups.remove("eu").unwrap();
        global.voters = voting.to_vec();
        let found = voters::check(&global, &members.iter().collect::<Vec<_>>());
        let text = found.as_ref().map(Finding::lines);
        assert_eq!(text.is_some(), expected.is_some(), "{regions}: {text:?}");
        assert!(text.unwrap_or_default().contains(expected.unwrap_or_default()), "{found:?}");
    }
}

#[test]
fn a_resource_gets_a_warning_if_most_of_its_grants_are_relayed() {
    // The resource is placed in eu, and has `total` grants. Nodes in us and in ap have each
    // forwarded `relayed` of them to their own clients, and have run for 1,000 s.
    let with_restart = |total: u64, relayed: u64, eu_started_s: u64| {
        let mut grants = Grants::default();
        let granted_metric = r#"ratequeue_acquires_total{resource="ai/*",outcome="granted"}"#;
        let relayed_metric = r#"ratequeue_relayed_grants_total{resource="ai/*",region="eu"}"#;
        grants.read(1, "eu", &format!("{granted_metric} {total}"));
        grants.read(1, "eu", &format!("process_start_time_seconds {eu_started_s}.5"));
        for (node, region) in [(2, "us"), (3, "ap")] {
            grants.read(node, region, &format!("{relayed_metric} {relayed}"));
            grants.read(node, region, "process_start_time_seconds 0");
        }
        grants.findings(1_000_000).pop().map(|finding| finding.found)
    };
    let finding_for = |total, relayed| with_restart(total, relayed, 0);
    // The total of a node that started much later lacks some of the relayed grants.
    assert!(with_restart(100, 40, 80).is_some() && with_restart(100, 40, 100).is_none());
    // Half of the grants, and a few retries.
    assert_eq!(finding_for(100, 29), None);
    assert_eq!(
        finding_for(100, 30).unwrap(),
        "ai/* lives in eu, but 60 % of its grants went to ap and us"
    );
    // No warning for exactly half of the grants, for fewer than 10 relayed grants, or for a
    // resource without a total, such as a deleted one.
    assert_eq!([finding_for(100, 25), finding_for(8, 4), finding_for(0, 30)], [None, None, None]);
}

#[test]
fn a_disk_is_judged_by_its_recent_syncs() {
    let with_sync =
        |us| problems_after(|probes| probes[1].health = Some(NodeHealth::new(2, us, Vec::new())));
    assert_eq!(with_sync(900), "");
    assert!(with_sync(3_000_000).contains("node 2 takes 3000 ms to fsync"));
}

#[test]
fn every_cause_is_reported_once_with_its_node() {
    for cause in Cause::ALL.map(Cause::name).into_iter().chain(["of_a_later_version"]) {
        let health = NodeHealth::new(2, 0, vec![HealthProblem::new(cause, "the detail")]);
        let text = problems_after(|probes| probes[1].health = Some(health));
        assert_eq!(text.matches("node 2 is unhealthy: the detail").count(), 1, "{text}");
        assert!(!text.contains("BAD"), "{text}");
    }
}

#[test]
fn a_round_trip_above_the_setting_is_a_warning_if_every_node_measures_it() {
    let with_round_trips = |measured: [u64; 3]| {
        problems_after(|probes| {
            for (probe, ms) in probes.iter_mut().zip(measured) {
                let view = probe.view.as_mut().unwrap();
                view.round_trip_ms = 150;
                view.regions.entry("us".to_owned()).or_default().round_trip_ms = Some(ms);
            }
        })
    };
    assert_eq!(with_round_trips([300, 155, 300]), "");
    let text = with_round_trips([310, 300, 320]);
    assert!(text.contains("between eu and us takes 300 ms, but round_trip_ms is 150"), "{text}");
}
