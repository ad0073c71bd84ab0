//! The restart of a node that cannot reach the others.

use ratequeue_test_clock::simulate;
use serde_json::json;

use crate::cluster::Cluster;

#[tokio::test]
async fn the_last_key_change_survives_a_crash_without_a_global_quorum() {
    simulate!();
    for revokes in [false, true] {
        let mut cluster = Cluster::configured_in(&[("eu", 1), ("us", 1)]);
        let admin = cluster.start_with_keys().await;
        let admin = cluster.at(1).with_key(&admin);
        let body = json!({"name": "reader", "scopes": [{"action": "read"}]});
        let created = admin.post("/v1/keys", body).await;
        let reader = cluster.at(1).with_key(created.is(201).str("key"));
        reader.get("/v1/keys/self").await.is(200);
        if revokes {
            admin.delete(&format!("/v1/keys/{}", created.str("id"))).await.is(204);
            crate::keys::catch_up(&admin).await;
            reader.get("/v1/keys/self").await.is(401);
        }

        // Without node 2, the global group has no quorum, so node 1 must rely on its own disk.
        cluster.node_mut(2).kill().await;
        cluster.node_mut(1).kill().await;
        cluster.node_mut(1).start().await;
        cluster.node(1).ready().await;
        assert_eq!(reader.get("/v1/keys/self").await.is_success(), !revokes);
    }
}
