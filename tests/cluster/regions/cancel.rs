//! Cleanups by key, for resources of the node's own region, of another one, and with fast grants.

use ratequeue_api::header::{CANCEL, DEADLINE};
use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use super::{EU, US, local_regions};
use crate::cluster::assert_success;
use crate::harness::{Client, Node, large_limits, rate, run};

const UNUSED: (&str, &str) = (CANCEL, "unused");
const SHARED: (&str, &str) = (CANCEL, "shared");
const PLAIN: (&str, &str) = (DEADLINE, "20000");

async fn used(node: &Client, resource: &str) -> Value {
    node.get(&format!("/v1/resources/{resource}/usage")).await.body["limits"]["tpm"]["used"].clone()
}

#[tokio::test]
async fn a_cleanup_creates_no_lease_and_ends_the_one_of_its_key() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let node = cluster.at(1);
    for name in [EU, US, "global"] {
        node.create_in(name, name, rate(1_000, 3_600_000)).await;
        let send = async |key: &str, header, load: u64| {
            node.acquire_with(name, &format!("{name}-{key}"), header, json!({"load": load})).await
        };
        let state = async |key, header, load| {
            send(key, header, load).await.problem(410, "lease-ended").str("state").to_owned()
        };
        assert_eq!(state("late", UNUSED, 1).await, "cancelled");
        assert_eq!(state("late", PLAIN, 1).await, "cancelled", "the late original");
        assert_eq!(state("chosen", SHARED, 2).await, "cancelled");
        assert_eq!(send("chosen", PLAIN, 2).await.is(200).u64("fencing_token"), 1, "{name}");
        node.release(&send("chosen", SHARED, 2).await.is(200).id()).await.is(200);
        send("lost", PLAIN, 4).await.is(200);
        send("lost", UNUSED, 5).await.problem(422, "idempotency-conflict");
        assert_eq!(state("lost", UNUSED, 4).await, "lapsed");

        let items =
            ["batched", "unsent"].map(|key| json!({"resource": name, "key": key, "load": 8}));
        node.post("/v1/acquire:batch", json!({"items": [items[0]]})).await.is(200);
        let batch = Some(json!({"items": items}));
        let ended = node.request(Method::POST, "/v1/acquire:batch", &[UNUSED], batch).await;
        let states = [0, 1].map(|at| ended.body["items"][at]["state"].clone());
        assert_eq!(states, ["lapsed", "cancelled"], "{name}");
        assert_eq!((used(node, name).await, node.leases(name, "held").await), (json!(2), vec![]));
    }
}

#[tokio::test]
async fn a_cleanup_finds_a_fast_grant_and_its_marker_stops_one() {
    simulate!();
    let mut process = Node::start().await;
    let node = &process.client;
    node.create_fast("r", large_limits()).await;
    for attempt in 0.. {
        let key = format!("fast-{attempt}");
        let granted = node.acquire_with("r", &key, PLAIN, json!({})).await;
        let ended = node.acquire_with("r", &key, UNUSED, json!({})).await;
        assert_eq!(ended.problem(410, "lease-ended").str("state"), "lapsed");
        if granted.is(200).body["fast"] == true {
            break;
        }
        assert!(attempt < 1_000, "no grant was fast");
    }
    for header in [UNUSED, PLAIN] {
        node.acquire_with("r", "late", header, json!({})).await.problem(410, "lease-ended");
    }
    assert_eq!(node.leases("r", "held").await, Vec::<Value>::new());

    process.stop().await;
    assert_success(&run(&["verify-log", "--data", process.data().to_str().unwrap()], &[]).await);
}
