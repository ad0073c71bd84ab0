//! API keys while a region is partitioned.

use ratequeue_test_clock::simulate;
use serde_json::json;

use super::wan::{self, site};
use super::{AP, REGIONS};
use crate::harness::{concurrency, eventually};
use crate::keys::catch_up;

/// A partitioned region does not learn of a revocation, so the key still works for the resources of
/// that region until the partition heals.
#[tokio::test]
async fn a_revoked_key_acquires_only_the_resources_of_a_partitioned_region() {
    simulate!();
    let Some((network, mut cluster)) = wan::configured() else { return };
    let key = cluster.start_with_keys().await;
    let admin = |id| cluster.at(id).with_key(&key);
    for region in REGIONS {
        admin(cluster.ids_in(region)[0]).create_in(region, region, concurrency(1_000)).await;
    }
    let scopes = json!([{"action": "acquire"}]);
    let created = admin(1).post("/v1/keys", json!({"name": "worker", "scopes": scopes})).await;
    let acquire = async |id, resource| {
        let worker = cluster.at(id).with_key(created.is(201).str("key"));
        worker.acquire(resource, json!({"ttl_ms": 1_000})).await
    };
    for id in 1..=9 {
        acquire(id, AP).await.is(200);
    }

    network.cut(site(AP));
    eventually("the key is revoked", || async {
        let revoked = admin(1).delete(&format!("/v1/keys/{}", created.str("id"))).await;
        [204, 404].contains(&revoked.status).then_some(())
    })
    .await;
    for id in 1..=6 {
        catch_up(&admin(id)).await;
        acquire(id, cluster.region_of(id)).await.problem(401, "unauthenticated");
    }
    for id in cluster.ids_in(AP) {
        acquire(id, AP).await.is(200);
        acquire(id, REGIONS[0]).await.is(503);
    }

    network.heal();
    for id in cluster.ids_in(AP) {
        eventually("the reconnected region rejects the revoked key", || async {
            (acquire(id, AP).await.status == 401).then_some(())
        })
        .await;
    }
}
