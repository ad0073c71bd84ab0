//! Resource placement, which is transparent to clients.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use super::{AP, ENTRY_NODES, EU, REGIONS, US, local_regions, nine_nodes};
use crate::cluster::{Cluster, GLOBAL, assert_failure, stdout};
use crate::harness::{ApiResponse, concurrency, eventually, run};

/// Creates a resource with two slots in `placement`, through node `at`.
async fn create_in(cluster: &Cluster, at: u64, name: &str, placement: &str) -> ApiResponse {
    let body = json!({"placement": placement, "limits": concurrency(2)});
    let response = cluster.at(at).put(&format!("/v1/resources/{name}"), body).await;
    assert_eq!(response.is(201).str("placement"), placement);
    response
}

#[tokio::test]
async fn a_resource_is_acquired_through_any_node_right_after_it_was_created() {
    simulate!();
    let cluster = nine_nodes().await;
    for (nth, placement) in [EU, US, AP, GLOBAL].into_iter().enumerate() {
        for node in ENTRY_NODES {
            // Node 6 adds a node that is not the first of its region.
            for other in ENTRY_NODES.into_iter().chain([6]).filter(|other| *other != node) {
                let name = format!("r{nth}-{node}-{other}");
                create_in(&cluster, node, &name, placement).await;
                let lease = cluster.at(other).granted(&name, json!({"ttl_ms": 600_000})).await;
                assert!(lease.id().starts_with(&format!("{placement}.")), "{}", lease.id());
            }
        }
    }

    // One batch can also span all placements.
    let names = [0, 1, 2, 3].map(|nth| json!({"resource": format!("r{nth}-4-1")}));
    let batch = cluster.at(7).post("/v1/acquire:batch", json!({"items": names})).await;
    let held = batch.is(200).body["items"].as_array().unwrap().clone();
    for (item, placement) in held.iter().zip([EU, US, AP, GLOBAL]) {
        let id = item["id"].as_str().unwrap_or_default();
        assert!(id.starts_with(&format!("{placement}.")), "{placement}: {item}");
    }
    let ids: Vec<Value> = held.iter().map(|item| json!({"id": item["id"]})).collect();
    let batch = cluster.at(1).post("/v1/release:batch", json!({"items": ids})).await;
    for item in batch.is(200).body["items"].as_array().unwrap() {
        assert_eq!(item["state"], "released", "{item}");
    }

    // A batch names the owning group's leader, just as a single acquire does.
    let body = json!({"items": vec![json!({"resource": "r1-4-1"}); 3]});
    let batch = cluster.at(7).post("/v1/acquire:batch", body).await;
    let single = cluster.at(7).post("/v1/resources/r1-4-1/acquire", json!({})).await;
    assert!(single.header("ratequeue-leader").is_some());
    assert_eq!(batch.is(200).header("ratequeue-leader"), single.header("ratequeue-leader"));
}

#[tokio::test]
async fn every_lease_operation_works_from_another_region() {
    simulate!();
    let cluster = nine_nodes().await;
    for placement in [EU, GLOBAL] {
        let name = format!("in-{placement}");
        create_in(&cluster, 1, &name, placement).await;
        let (at_us, at_ap) = (cluster.at(4), cluster.at(8));
        let key = format!("key-{placement}");
        let held =
            at_us.post_idempotent(&format!("/v1/resources/{name}/acquire"), &key, json!({})).await;
        let id = held.is(200).id();
        let again =
            at_ap.post_idempotent(&format!("/v1/resources/{name}/acquire"), &key, json!({})).await;
        assert_eq!(
            again.is(200).id(),
            id,
            "an idempotency key must return the same lease through any node"
        );
        assert_eq!(at_ap.lease(&id).await.is(200).str("state"), "held");
        assert_eq!(at_ap.extend(&id, json!({"ttl_ms": 70_000})).await.is(200).str("state"), "held");
        let is_listed = || async { (at_ap.leases(&name, "held").await.len() == 1).then_some(()) };
        eventually("the lease is listed", is_listed).await;
        let stats = eventually("the stats count the lease", || async {
            let stats = at_ap.stats(&name).await;
            (stats["held"] == 1).then_some(stats)
        });
        assert_eq!(stats.await["limits"]["slots"]["used"], 1);
        assert!(at_ap.release(&id).await.is(200).log_index() > 0);
        assert_eq!(at_us.lease(&id).await.is(200).str("state"), "released");
        assert_eq!(
            at_us.release(&id).await.is(200).str("state"),
            "released",
            "a retried release must get the same response"
        );
    }

    // A lease id starts with its placement, and no region is named `mars`.
    cluster.at(1).get("/v1/leases/mars.00000000000000000001").await.problem(404, "lease-not-found");
}

#[tokio::test]
async fn responses_name_the_serving_node_and_the_leader() {
    simulate!();
    let cluster = nine_nodes().await;
    for placement in [US, GLOBAL] {
        create_in(&cluster, 1, placement, placement).await;
        let leader = cluster.leader_of(placement).await;
        for node in ENTRY_NODES {
            let response = cluster.at(node).granted(placement, json!({})).await;
            let served: u64 = response.header("ratequeue-served-by").unwrap().parse().unwrap();
            // Every node belongs to the global group, so only a regional request is relayed.
            let expected = if placement == GLOBAL { cluster.region_of(node) } else { US };
            assert_eq!(cluster.region_of(served), expected, "{}", response.request);
            assert_eq!(
                response.header("ratequeue-leader"),
                Some(cluster.node(leader).url().as_str()),
                "{}",
                response.request
            );
            // Follow the header to the leader, as a client library would.
            let second = cluster.at(leader).granted(placement, json!({})).await;
            for lease in [response, second] {
                cluster.at(leader).release(&lease.id()).await.is(200);
            }
        }
    }
}

#[tokio::test]
async fn an_acquire_can_wait_in_the_queue_of_another_region() {
    simulate!();
    let cluster = nine_nodes().await;
    for placement in [EU, GLOBAL] {
        let body = json!({"placement": placement, "limits": concurrency(1)});
        cluster.at(7).put(&format!("/v1/resources/{placement}"), body).await.is(201);
        let holder = cluster.at(1).granted(placement, json!({"ttl_ms": 600_000})).await.id();
        let path = format!("/v1/resources/{placement}/acquire");
        let waiting = tokio::spawn({
            let (client, path) = (cluster.at(5).clone(), path.clone());
            async move { client.post_idempotent(&path, "waits", json!({"wait_ms": 60_000})).await }
        });
        eventually("the acquire is queued", || async {
            (cluster.at(1).leases(placement, "waiting").await.len() == 1).then_some(())
        })
        .await;
        cluster.at(8).release(&holder).await.is(200);
        let granted = waiting.await.unwrap();
        assert_eq!(granted.is(200).str("state"), "held");
        cluster.at(2).release(&granted.id()).await.is(200);
    }
}

/// The client is not connected to the region that has its queue position, so its node must report
/// the disconnect to that region.
#[tokio::test]
async fn a_disconnected_client_loses_its_position_in_another_region() {
    simulate!();
    let cluster = nine_nodes().await;
    let body = json!({"placement": EU, "limits": concurrency(1)});
    cluster.at(1).put("/v1/resources/r", body).await.is(201);
    cluster.at(1).granted("r", json!({"ttl_ms": 600_000})).await;
    let client = cluster.at(4).clone();
    let acquire = client.acquire("r", json!({"wait_ms": 600_000}));
    let _ = tokio::time::timeout(Duration::from_secs(2), acquire).await;
    assert_eq!(cluster.at(1).leases("r", "waiting").await.len(), 1, "the acquire is not queued");
    eventually("the waiter has left the queue", || async {
        cluster.at(1).leases("r", "waiting").await.is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_waiter_in_another_region_is_notified_when_its_node_stops() {
    simulate!();
    let mut cluster = nine_nodes().await;
    let body = json!({"placement": EU, "limits": concurrency(1)});
    cluster.at(1).put("/v1/resources/r", body).await.is(201);
    let held = cluster.at(1).granted("r", json!({"ttl_ms": 600_000})).await.id();
    let client = cluster.at(4).clone();

    let path = "/v1/resources/r/acquire";
    let acquire = tokio::spawn(async move {
        client.post_idempotent(path, "k", json!({"wait_ms": 600_000})).await
    });
    eventually("the acquire is queued", || async {
        (cluster.at(1).leases("r", "waiting").await.len() == 1).then_some(())
    })
    .await;

    cluster.node_mut(4).stop().await;
    acquire.await.unwrap().problem(503, "shutting-down");
    cluster.at(7).release(&held).await.is(200);
    cluster.at(5).post_idempotent(path, "k", json!({"wait_ms": 600_000})).await.is(200);
}

#[tokio::test]
async fn a_limit_change_from_any_region_takes_effect_at_once() {
    simulate!();

    let cluster = nine_nodes().await;
    for placement in [EU, GLOBAL] {
        create_in(&cluster, 4, placement, placement).await;
        for (nth, node) in ENTRY_NODES.into_iter().cycle().take(12).enumerate() {
            let quota = 1 + nth % 3;
            let patch = json!({"limits": {"slots": {"quota": quota}}});
            let changed =
                cluster.at(node).patch(&format!("/v1/resources/{placement}"), patch).await;
            assert_eq!(changed.is(200).u64("effective_index"), changed.log_index());
            for _ in 0..quota {
                cluster
                    .at(ENTRY_NODES[(nth + 2) % 3])
                    .granted(placement, json!({"ttl_ms": 600_000}))
                    .await;
            }
            let full = cluster.at(ENTRY_NODES[(nth + 1) % 3]).acquire(placement, json!({})).await;
            full.problem(429, "limit-exceeded");
            for lease in
                cluster.at(cluster.leader_of(placement).await).leases(placement, "held").await
            {
                cluster.at(9).release(lease["id"].as_str().unwrap()).await.is(200);
            }
        }
    }
}

#[tokio::test]
async fn a_name_has_one_placement_and_conflicts_report_it() {
    simulate!();
    let cluster = nine_nodes().await;
    let unknown = json!({"placement": "mars", "limits": concurrency(1)});
    let missing = cluster
        .at(4)
        .patch("/v1/resources/r", json!({"placement": AP, "queue": {"max_waiting": 1}}))
        .await;
    missing.problem(404, "resource-not-found");
    let rejected = cluster.at(4).put("/v1/resources/r", unknown).await;
    rejected
        .problem(422, "invalid-resource")
        .assert_detail(&["ap-south-1, eu-west-1, us-east-1, global"]);

    // Without a placement, a PUT replaces the resource in the region that owns it.
    let limits = |quota: u64| json!({"limits": concurrency(quota)});
    cluster.at(5).create_in("r", US, concurrency(1)).await;
    for node in ENTRY_NODES {
        let replaced = cluster.at(node).put("/v1/resources/r", limits(2)).await;
        assert_eq!(replaced.is(200).str("placement"), US);
    }
    for (node, placement) in [(1, EU), (4, EU), (7, GLOBAL), (5, AP)] {
        let body = json!({"placement": placement, "limits": concurrency(3)});
        let rejected = cluster.at(node).put("/v1/resources/r", body).await;
        rejected.problem(409, "placement-conflict").assert_detail(&[
            "lives in us-east-1",
            "Create one with a new name",
            placement,
        ]);
        let rejected =
            cluster.at(node).patch("/v1/resources/r", json!({"placement": placement})).await;
        rejected.problem(409, "placement-conflict").assert_detail(&["lives in us-east-1"]);
    }
    let create_only = [("If-None-Match", "*")];
    for node in ENTRY_NODES {
        let rejected = cluster
            .at(node)
            .request(Method::PUT, "/v1/resources/r", &create_only, Some(limits(1)))
            .await;
        rejected.problem(412, "version-conflict");
        let stale = [("If-Match", "\"99\"")];
        let rejected = cluster
            .at(node)
            .request(Method::PUT, "/v1/resources/none", &stale, Some(limits(1)))
            .await;
        rejected.problem(412, "version-conflict");
    }
    assert_eq!(
        cluster.at(9).get("/v1/resources/r").await.is(200).body["limits"]["slots"]["quota"],
        2
    );
}

#[tokio::test]
async fn a_deleted_name_is_free_for_another_placement_at_once() {
    simulate!();
    let cluster = nine_nodes().await;
    let mut token = 0;

    for (nth, placement) in [EU, US, GLOBAL, AP, EU, GLOBAL].into_iter().enumerate() {
        create_in(&cluster, ENTRY_NODES[nth % 3], "r", placement).await;
        for node in [ENTRY_NODES[(nth + 1) % 3], ENTRY_NODES[(nth + 2) % 3]] {
            let lease = cluster.at(node).granted("r", json!({"ttl_ms": 600_000})).await;
            assert!(
                lease.u64("fencing_token") > token,
                "fencing tokens must rise: {token}, then {}",
                lease.text
            );
            token = lease.u64("fencing_token");
        }
        let waiting = tokio::spawn({
            let client = cluster.at(ENTRY_NODES[(nth + 1) % 3]).clone();
            async move { client.acquire("r", json!({"wait_ms": 60_000})).await }
        });
        eventually("the acquire is queued", || async {
            (cluster.at(ENTRY_NODES[nth % 3]).stats("r").await["queue_depth"] == 1).then_some(())
        })
        .await;
        // Delete the resource, and retry the deletion through another region.
        let key = format!("delete-{nth}");
        for node in [ENTRY_NODES[(nth + 2) % 3], ENTRY_NODES[nth % 3]] {
            let key = [("Idempotency-Key", key.as_str())];
            cluster.at(node).request(Method::DELETE, "/v1/resources/r", &key, None).await.is(204);
        }
        waiting.await.unwrap().problem(410, "resource-deleted");
        for node in ENTRY_NODES {
            cluster.at(node).get("/v1/resources/r").await.problem(404, "resource-not-found");
            cluster.at(node).acquire("r", json!({})).await.problem(404, "resource-not-found");
            let deleted = cluster.at(node).request(Method::DELETE, "/v1/resources/r", &[], None);
            deleted.await.problem(404, "resource-not-found");
        }
    }
}

#[tokio::test]
async fn the_list_has_the_resources_of_all_regions_in_name_order() {
    simulate!();
    let mut cluster = nine_nodes().await;
    let mut names = Vec::new();
    for (nth, placement) in REGIONS.into_iter().chain([GLOBAL]).cycle().take(18).enumerate() {
        // Multiplying by 7 shuffles the names, so that name order differs from creation order.
        let name = format!("r{:02}", (nth * 7) % 18);
        create_in(&cluster, ENTRY_NODES[nth % 3], &name, placement).await;
        names.push((name, placement));
    }
    names.sort_unstable();
    for node in ENTRY_NODES {
        eventually("the node lists all resources", || async {
            (names_and_placements(&cluster.at(node).get("/v1/resources").await)
                == to_owned_pairs(&names))
            .then_some(())
        })
        .await;
        let (mut paged, mut cursor) = (Vec::new(), String::new());
        loop {
            let page =
                cluster.at(node).get(&format!("/v1/resources?limit=5&cursor={cursor}")).await;
            assert!(page.is(200).body.get("unreachable").is_none(), "{}", page.text);
            paged.extend(names_and_placements(&page));
            let Some(next) = page.body["next_cursor"].as_str() else { break };
            cursor = next.to_owned();
        }
        assert_eq!(paged, to_owned_pairs(&names));
    }

    // Without one region, the list has the other resources and reports that it is incomplete.
    for id in cluster.ids_in(AP) {
        cluster.node_mut(id).kill().await;
    }
    let rest: Vec<_> = names.into_iter().filter(|(_, placement)| *placement != AP).collect();
    let metrics = eventually("the metrics show the region as unreachable", || async {
        let text = cluster.at(1).get("/metrics").await.text;
        text.contains("ratequeue_region_reachable{region=\"ap-south-1\"} 0").then_some(text)
    })
    .await;
    assert!(metrics.contains("ratequeue_region_reachable{region=\"us-east-1\"} 1"), "{metrics}");
    assert!(
        metrics.contains("ratequeue_region_round_trip_seconds{region=\"us-east-1\"} "),
        "{metrics}"
    );
    let listed = run(&["resource", "list", "--url", &cluster.node(1).url()], &[]).await;
    let message = assert_failure(&listed, 1, &["the list is incomplete", AP]);
    assert!(
        stdout(&listed).contains("us-east-1") && !message.contains("us-east-1"),
        "{}",
        stdout(&listed)
    );
    let page = eventually("the list reports an unreachable region", || async {
        let page = cluster.at(1).get("/v1/resources").await;
        (!page.body["unreachable"].is_null()).then_some(page)
    })
    .await;
    assert_eq!(
        (&page.is(200).body["unreachable"], names_and_placements(&page)),
        (&json!([AP]), to_owned_pairs(&rest))
    );
}

fn names_and_placements(page: &ApiResponse) -> Vec<(String, String)> {
    let text = |item: &Value, field: &str| item[field].as_str().unwrap().to_owned();
    let items = page.is(200).body["items"].as_array().unwrap();
    items.iter().map(|item| (text(item, "name"), text(item, "placement"))).collect()
}

fn to_owned_pairs(names: &[(String, &str)]) -> Vec<(String, String)> {
    names.iter().map(|(name, placement)| (name.clone(), (*placement).to_owned())).collect()
}

#[tokio::test]
async fn a_pool_reports_its_placements_while_the_global_group_has_no_majority() {
    simulate!();
    let mut cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    create_in(&cluster, 1, "far", US).await;
    create_in(&cluster, 1, "near", EU).await;
    cluster.at(1).get("/v1/resources/far").await.is(200);
    cluster.node_mut(2).kill().await;

    let mixed = cluster.at(1).post("/v1/acquire", json!({"any_of": ["near", "far"]})).await;
    mixed.problem(422, "placement-mismatch");
    assert!(mixed.str("detail").contains(&format!("far is in {US}")), "{}", mixed.body);
    cluster.at(1).granted("near", json!({})).await;
}
