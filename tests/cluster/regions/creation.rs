//! Concurrent and interrupted resource creations.
//!
//! A creation has two steps. It reserves the name in the catalog, which is the global group's map
//! of names to placements, and then creates the resource in the group of its placement.

use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::path::segment;
use ratequeue_test_clock::{bound, simulate};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::{AP, ENTRY_NODES, EU, REGIONS, US, local_regions, nine_nodes};
use crate::cluster::{Cluster, GLOBAL};
use crate::harness::{ApiResponse, concurrency, eventually};

const RACERS: usize = 50;
const RACES: usize = 6;

#[tokio::test]
async fn one_of_many_racing_creations_wins() {
    simulate!();

    let cluster = nine_nodes().await;
    for race in 0..RACES {
        let name = format!("/v1/resources/race-{race}");
        let racers = (0..RACERS).map(|nth| {
            let node = u64::try_from(nth % 9).unwrap() + 1;
            let client = cluster.at(node).clone();
            // In half of the races, each racer asks for the region of its own node.
            let placement = if race % 2 == 0 {
                REGIONS.into_iter().chain([GLOBAL]).nth(nth % 4).unwrap()
            } else {
                cluster.region_of(node)
            };
            let body = json!({"placement": placement, "limits": concurrency(1)});
            let name = name.clone();
            async move {
                client
                    .send_with_retry(Method::PUT, &name, &[("If-None-Match", "*")], Some(body))
                    .await
            }
        });
        let responses = join_all(racers).await;
        let count =
            |status: u16| responses.iter().filter(|response| response.status == status).count();
        let (won, lost) = (count(201), count(412) + count(409));
        let unexpected =
            responses.iter().find(|response| ![201, 409, 412].contains(&response.status));
        println!(
            "creation: race {race}: {won} created, {} got 412, {} got 409",
            count(412),
            count(409)
        );
        assert!(
            unexpected.is_none(),
            "{:?}",
            unexpected.map(|response| (&response.request, &response.text))
        );
        assert_eq!((won, lost), (1, RACERS - 1));
        let winner =
            responses.iter().find(|response| response.status == 201).unwrap().str("placement");
        for node in ENTRY_NODES {
            assert_eq!(cluster.at(node).get(&name).await.is(200).str("placement"), winner);
        }
        // Strip the 14 bytes of `/v1/resources/`.
        assert_exists_only_in(&cluster, &name[14..], winner).await;
    }
}

/// Asserts that a resource exists only in the group `placement`.
async fn assert_exists_only_in(cluster: &Cluster, name: &str, placement: &str) {
    // Any replica of the group may serve a list, so wait until all have caught up.
    let holders = if placement == GLOBAL { (1..=9).collect() } else { cluster.ids_in(placement) };
    cluster.assert_converged_in(placement, &holders).await;
    for node in ENTRY_NODES {
        let page = cluster.at(node).get("/v1/resources?limit=1000").await;
        let items = page.is(200).body["items"].as_array().unwrap();
        let placements: Vec<_> = items
            .iter()
            .filter(|item| item["name"] == name)
            .map(|item| &item["placement"])
            .collect();
        assert_eq!(placements, [&json!(placement)], "{name} as node {node} lists it");
    }
}

async fn kill_all_but_one(cluster: &mut Cluster, region: &str) {
    for id in cluster.ids_in(region).into_iter().skip(1) {
        cluster.node_mut(id).kill().await;
    }
}

async fn restart_region(cluster: &mut Cluster, region: &str) {
    for id in cluster.ids_in(region) {
        if !cluster.node(id).is_running() {
            cluster.node_mut(id).start().await;
        }
    }
    for id in cluster.ids_in(region) {
        cluster.node(id).ready().await;
    }
}

/// The name is reserved in the catalog, but the target region has no quorum to create the resource.
#[tokio::test]
async fn an_interrupted_creation_is_completed_or_rolled_back() {
    simulate!();
    let mut cluster = nine_nodes().await;
    kill_all_but_one(&mut cluster, US).await;
    // Once the node reports `no-quorum`, it proposes nothing that could be committed later.
    eventually("the remaining node returns no-quorum", || async {
        // The idempotency key forces a proposal, because the region may have a record of it.
        // Without a key, a read rejects the unknown name.
        let response =
            cluster.at(4).post_idempotent("/v1/resources/none/acquire", "none", json!({})).await;
        (response.body["code"] == "no-quorum").then_some(())
    })
    .await;
    let put = |placement: &str| json!({"placement": placement, "limits": concurrency(1)});
    for name in ["finished", "moved"] {
        let path = format!("/v1/resources/{name}");
        let response = cluster
            .at(1)
            .request(Method::PUT, &path, &[("Idempotency-Key", name)], Some(put(US)))
            .await;
        response.problem(503, "no-quorum");
        cluster.at(7).get(&path).await.problem(503, "no-quorum");
        // The name cannot be used in another region while the outcome of the creation is unknown.
        assert!([409, 503].contains(&cluster.at(1).put(&path, put(EU)).await.status));
    }
    restart_region(&mut cluster, US).await;
    let again = [("Idempotency-Key", "finished")];
    let finished =
        cluster.at(2).request(Method::PUT, "/v1/resources/finished", &again, Some(put(US))).await;
    assert_eq!(finished.is(201).str("placement"), US);

    // The other creation is never retried. It is rolled back once it is too old to be in progress.
    let moved = eventually("the name is free", || async {
        let response = cluster.at(8).put("/v1/resources/moved", put(AP)).await;
        if response.status != 201 {
            response
                .problem(409, "placement-conflict")
                .assert_detail(&["is being created in us-east-1"]);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        (response.status == 201).then_some(response)
    })
    .await;
    assert_eq!(moved.str("placement"), AP);
    assert_exists_only_in(&cluster, "moved", AP).await;
    assert_exists_only_in(&cluster, "finished", US).await;
    // A late retry of the first creation does not create a second resource.
    let late = cluster.at(1).request(
        Method::PUT,
        "/v1/resources/moved",
        &[("Idempotency-Key", "moved")],
        Some(put(US)),
    );
    late.await.problem(409, "placement-conflict").assert_detail(&["lives in ap-south-1"]);
}

/// The global leader's region is lost while names are being reserved.
#[tokio::test]
async fn creations_survive_the_loss_of_the_global_leader() {
    simulate!();
    let mut cluster = nine_nodes().await;
    let leader = cluster.leader_of(GLOBAL).await;
    let lost = cluster.region_of(leader).to_owned();
    let survivors: Vec<u64> = (1..=9).filter(|id| cluster.region_of(*id) != lost).collect();

    // Each surviving node creates eight resources, 30 ms apart, alternately regional and global.
    let creating =
        survivors.iter().flat_map(|id| (0..8).map(move |nth| (*id, nth))).map(|(id, nth)| {
            let client = ratequeue_api::client::Client::new(
                &cluster.node(id).url(),
                None,
                Duration::from_secs(20),
            )
            .unwrap();
            let placement =
                if nth % 2 == 0 { cluster.region_of(id).to_owned() } else { GLOBAL.to_owned() };
            async move {
                tokio::time::sleep(Duration::from_millis(nth * 30)).await;
                let resource = json!({"placement": placement, "limits": concurrency(1)});
                let name = format!("r-{id}-{nth}");
                (name.clone(), client.put_resource(&name, &resource).await)
            }
        });

    let creating: Vec<_> = creating.map(tokio::spawn).collect();
    tokio::time::sleep(Duration::from_millis(60)).await;
    for id in cluster.ids_in(&lost) {
        cluster.node_mut(id).kill().await;
    }

    for created in creating {
        let (name, view) = created.await.unwrap();
        let view = view.unwrap_or_else(|error| panic!("{name}: {error}"));
        for node in [survivors[0], survivors[5]] {
            let response = cluster.at(node).get(&format!("/v1/resources/{name}")).await;
            assert_eq!(response.is(200).str("placement"), view.placement, "{name} at {node}");
        }
    }
}

async fn put_with_key(
    cluster: &Cluster,
    at: u64,
    name: &str,
    key: &str,
    body: Value,
) -> ApiResponse {
    cluster
        .at(at)
        .request(
            Method::PUT,
            &format!("/v1/resources/{name}"),
            &[("Idempotency-Key", key)],
            Some(body),
        )
        .await
}

/// The response to a creation is lost, and the resource is deleted. The client then retries the
/// creation, both in the original region and in another.
#[tokio::test]
async fn a_retried_put_does_not_recreate_a_deleted_resource() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    for (name, created_at, retried_at) in [("here", 1, 1), ("there", 1, 2), ("back", 2, 1)] {
        let path = format!("/v1/resources/{name}");
        let region = cluster.region_of(created_at).to_owned();
        let key = format!("key-{name}");
        let body = || json!({"placement": region, "limits": concurrency(1)});
        assert_eq!(
            put_with_key(&cluster, created_at, name, &key, body()).await.is(201).str("placement"),
            region
        );
        cluster.at(created_at).delete(&path).await.is(204);
        for node in [retried_at, created_at] {
            let repeated = put_with_key(&cluster, node, name, &key, body()).await;
            assert_eq!(
                repeated.is(201).str("placement"),
                region,
                "a retry must get the first response"
            );
            cluster.at(1).get(&path).await.problem(404, "resource-not-found");
            cluster.at(2).get(&path).await.problem(404, "resource-not-found");
        }
        let other = json!({"placement": region, "limits": concurrency(2)});
        put_with_key(&cluster, retried_at, name, &key, other)
            .await
            .problem(422, "idempotency-conflict");

        // The old creation does not block a new resource of the same name in another region.
        // `3 - created_at` is the other of the nodes 1 and 2.
        let elsewhere = cluster.region_of(3 - created_at).to_owned();
        let definition = json!({"limits": concurrency(1), "placement": elsewhere});
        let new = cluster.at(created_at).put(&path, definition).await;
        assert_eq!(new.is(201).str("placement"), elsewhere);
        cluster.assert_converged_in(GLOBAL, &[1, 2]).await;
        for node in [retried_at, created_at] {
            let repeated = put_with_key(&cluster, node, name, &key, body()).await;
            assert_eq!(
                repeated.is(201).str("placement"),
                region,
                "a retry must get the first response"
            );
            assert_eq!(
                cluster.at(node).get(&path).await.is(200).u64("version"),
                new.u64("version"),
                "the retry changed the new resource"
            );
        }
    }
}

/// Moves a name through every placement. After each change, retries all changes so far in each
/// region.
#[tokio::test]
async fn a_retried_change_does_not_affect_a_later_resource_of_the_same_name() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let path = "/v1/resources/moved";
    let summary = |response: ApiResponse| {
        (response.status, response.body["placement"].clone(), response.body["limits"].clone())
    };

    let mut changes = Vec::new();
    for placement in [EU, US, GLOBAL, EU] {
        let created = json!({"placement": placement, "limits": concurrency(1)});
        for (method, condition, body, status) in [
            (Method::PUT, None, Some(created), 201),
            (Method::PUT, Some(("If-Match", "*")), Some(json!({"limits": concurrency(2)})), 200),
            (Method::PATCH, None, Some(json!({"limits": {"slots": {"quota": 3}}})), 200),
            (Method::DELETE, None, None, 204),
        ] {
            let (cluster, key) = (&cluster, format!("key-{}", changes.len()));
            let change = async move |node| {
                let mut headers = vec![("Idempotency-Key", key.as_str())];
                headers.extend(condition);
                cluster.at(node).send_with_retry(method.clone(), path, &headers, body.clone()).await
            };
            let first = change(1).await;
            first.is(status);
            changes.push((change, summary(first)));

            // A node's replica of the catalog may lag, so wait for both nodes to catch up.
            cluster.assert_converged_in(GLOBAL, &[1, 2]).await;
            let before = summary(cluster.at(1).get(path).await);
            for (nth, (change, first)) in changes.iter().enumerate() {
                for node in [1, 2] {
                    let what = format!("change {nth} of {}, at node {node}", changes.len());
                    assert_eq!(summary(change(node).await), *first, "{what}");
                    assert_eq!(summary(cluster.at(node).get(path).await), before, "{what}");
                }
            }
        }
    }
}

/// Names that need percent-encoding in a path also work when the request is relayed.
#[tokio::test]
async fn names_are_encoded_across_regions() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let names = ["a+b=c~[1]", "azure/gpt-4.1-ptu", "models/gemini-1.5-pro", "user@example.com"];

    for (name, placement) in names.into_iter().zip([EU, US, GLOBAL, US]) {
        let path = format!("/v1/resources/{}", segment(name));
        cluster
            .at(1)
            .put(&path, json!({"placement": placement, "limits": concurrency(1)}))
            .await
            .is(201);
        for node in [1, 2] {
            assert_eq!(cluster.at(node).get(&path).await.is(200).str("name"), name);
            let held = cluster.at(node).post(&format!("{path}/acquire"), json!({})).await;
            assert_eq!(held.is(200).str("resource"), name);
            cluster.at(3 - node).release(&held.id()).await.is(200);
            cluster.at(node).patch(&path, json!({"queue": {"max_waiting": 7}})).await.is(200);
        }
    }

    let (mut listed, mut cursor) = (Vec::new(), String::new());
    for _ in names {
        let page =
            cluster.at(2).get(&format!("/v1/resources?limit=1&cursor={}", segment(&cursor))).await;
        listed.push(page.is(200).body["items"][0]["name"].clone());
        cursor = page.body["next_cursor"].as_str().unwrap_or_default().to_owned();
    }

    assert_eq!(listed, names);
    for name in names {
        cluster.at(1).delete(&format!("/v1/resources/{}", segment(name))).await.is(204);
        // The deletion has freed the name, whichever region owned it.
        let again = json!({"placement": EU, "limits": concurrency(1)});
        assert_eq!(
            cluster
                .at(2)
                .put(&format!("/v1/resources/{}", segment(name)), again)
                .await
                .is(201)
                .str("placement"),
            EU
        );
    }
}

/// Clients disconnect right after sending their creation requests.
#[tokio::test]
async fn a_creation_completes_after_its_client_disconnects() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let body = json!({"placement": US, "limits": concurrency(1)}).to_string();
    let address = cluster.at(1).address();
    const CLIENTS: usize = 24;

    for nth in 0..CLIENTS {
        let request = format!(
            "PUT /v1/resources/gone-{nth} HTTP/1.1\r\nHost: h\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = tokio::net::TcpStream::connect(&address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        // Disconnect at varying points between reserving the name and creating the resource.
        tokio::time::sleep(Duration::from_micros(300 * nth as u64)).await;
    }

    let (start, mut created) = (Instant::now(), 0);
    for nth in 0..CLIENTS {
        // An unfinished creation would block the name in other regions for 10 s.
        let other = json!({"placement": EU, "limits": concurrency(1)});
        let response = eventually("the creation is no longer in progress", || async {
            let response =
                cluster.at(1).put(&format!("/v1/resources/gone-{nth}"), other.clone()).await;
            let is_in_progress =
                response.status == 409 && response.str("detail").contains("is being created in");
            (!is_in_progress).then_some(response)
        })
        .await;
        // A conflict means that the creation in the US was completed.
        created += usize::from(response.status == 409);
    }

    println!("creation: {created} of {CLIENTS} created, all resolved after {:?}", start.elapsed());
    assert!(created > 0, "no creation started before its client disconnected");
    assert!(start.elapsed() < bound(Duration::from_secs(8)), "{:?}", start.elapsed());
}
