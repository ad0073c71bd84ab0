//! The adaptive pace and expiring observations, across failover, restart and feature levels.

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster::{Cluster, assert_success};
use crate::harness::{ApiResponse, Client, run};

const DAY_MS: u64 = 86_400_000;

/// Returns an adaptive resource with two limits of 1,000: `tpm` per minute and `tpd` per day.
fn adaptive() -> Value {
    let limit = |window_ms| json!({"kind": "rate", "quota": 1_000, "window_ms": window_ms});
    json!({"limits": {"tpm": limit(60_000), "tpd": limit(DAY_MS)}, "feedback": {"adaptive": true}})
}

async fn post(client: &Client, path: &str, body: Value) -> ApiResponse {
    client.send_with_retry(Method::POST, path, &[], Some(body)).await
}

/// Sends an observation of `tpm` in a release, a batch release or an extend of a lease. Returns the
/// response for that lease.
async fn observe(client: &Client, route: &str, id: &str, observation: &Value) -> Value {
    let observed = json!({"tpm": observation});
    if route == "batch" {
        let items = json!({"items": [{"id": id, "observed": observed}]});
        let body = post(client, "/v1/release:batch", items).await.body;
        return body["items"].get(0).unwrap_or(&body).clone();
    }
    post(client, &format!("/v1/leases/{id}/{route}"), json!({"observed": observed})).await.body
}

/// Asserts that the pace of `tpm` is 600, and that the debit of `tpd` has left 50 units.
async fn assert_feedback_holds(client: &Client) {
    let limits = &client.stats("r").await["limits"];
    let (tpm, tpd) = (&limits["tpm"], &limits["tpd"]);
    assert_eq!((&tpm["remaining"], &tpd["remaining"]), (&json!(600), &json!(50)), "{limits}");
    assert_eq!((&tpm["pace"], &tpm["pace_cause"]), (&json!(600), &json!("provider_limit")));
    let acquire = post(client, "/v1/resources/r/acquire", json!({"load": 51})).await;
    acquire.problem(429, "limit-exceeded").assert_detail(&["tpd"]);
}

#[tokio::test]
async fn the_pace_and_a_debit_survive_a_failover_and_a_restart() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.at(follower).clone();
    for path in ["/v1/resources/r", "/v1/resources/brief"] {
        client.send_with_retry(Method::PUT, path, &[], Some(adaptive())).await.is(201);
    }
    // The provider's headers for each resource. `limit` sets the pace, and `remaining` debits the
    // difference until `reset_ms` has passed.
    let reports = [
        (
            "r",
            json!({"tpm": {"remaining": 600, "limit": 600}, "tpd": {"remaining": 50, "reset_ms": DAY_MS}}),
        ),
        ("brief", json!({"tpd": {"remaining": 0, "reset_ms": 2_000}})),
    ];
    for (resource, observed) in reports {
        let id = client.granted(resource, json!({"load": 0})).await.id();
        post(&client, &format!("/v1/leases/{id}/release"), json!({"observed": observed}))
            .await
            .is(200);
    }
    assert_feedback_holds(&client).await;

    cluster.node_mut(leader).kill().await;
    cluster.leader().await;
    assert_feedback_holds(&client).await;
    // The new leader must end the debit of `brief` after its `reset_ms`. Otherwise the debit would
    // last for the limit's whole window of one day.
    client.granted("brief", json!({"load": 100, "wait_ms": 20_000, "hold_ms": 20_000})).await;

    // The killed node replays its log, and the others start from a checkpoint.
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.node_mut(id).stop().await;
    }
    let data = cluster.node(leader).data.to_str().unwrap();
    assert!(
        assert_success(&run(&["verify-log", "--data", data], &[]).await)
            .contains("adaptive_window")
    );
    let dump = assert_success(&run(&["log", "dump", "--data", data], &[]).await);
    assert!(dump.contains("r  pace of tpm is 600 (provider_limit)"), "{dump}");
    cluster.start().await;
    cluster.assert_converged(&[1, 2, 3]).await;
    assert_feedback_holds(&client).await;

    // A resume clears the pace and the debit, so the whole quota is available.
    post(&client, "/v1/resources/r/resume", json!({})).await.is(200);
    client.granted("r", json!({"load": 1_000})).await;
}

#[tokio::test]
async fn every_route_rejects_an_invalid_limit_or_reset_in_an_observation() {
    simulate!();
    let cluster = Cluster::formed(1).await;
    let client = cluster.at(1);
    client.create("r", crate::harness::rate(1_000, DAY_MS)).await;
    let id = client.granted("r", json!({"load": 0})).await.id();
    for (field, value) in [
        ("limit", json!(0)),
        ("limit", json!((1_u64 << 53) + 1)),
        ("limit", json!(-1)),
        ("reset_ms", json!(31 * DAY_MS + 1)),
        ("reset_ms", json!("1s")),
    ] {
        for route in ["release", "batch", "extend"] {
            let response =
                observe(client, route, &id, &json!({"remaining": 5, field: value})).await;
            let names_field =
                response["detail"].to_string().contains(&format!("observed.tpm.{field}"));
            assert!(
                response["status"] == 400 && names_field,
                "{route}, {field} {value}: {response}"
            );
        }
    }
    assert_eq!(client.release(&id).await.is(200).str("state"), "released");
}
