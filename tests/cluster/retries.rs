//! Retries of rejected cluster commands, in a cluster that requires API keys.

use ratequeue_test_clock::simulate;
use serde_json::json;

use crate::cluster::{Cluster, assert_failure, assert_success};

#[tokio::test]
async fn a_rejected_replacement_can_be_retried_and_allows_no_unauthenticated_access() {
    simulate!();
    let mut cluster = Cluster::configured(3);
    let key = cluster.start_with_keys().await;
    cluster.configure_node(4).args.push("--auth=on".to_owned());
    cluster.node_mut(4).start().await;
    let replace = async |id| {
        cluster.cli(&["replace-node", "--id", id, "--with", "4", "--api-key", &key]).await
    };

    // These commands are rejected for lack of a key, and the replacement because no node 33 exists.
    for command in [&["add-node", "--id", "4"][..], &["rebalance"]] {
        assert_failure(&cluster.cli(command).await, 1, &["requires an API key"]);
    }
    for _ in 0..2 {
        assert_failure(&replace("33").await, 1, &["33 does not vote"]);
    }

    let unknown = format!("rq_{}_{}", "0".repeat(16), "0".repeat(64));
    let anonymous = cluster.at(4);
    let (admin, unknown_key_client) = (anonymous.with_key(&key), anonymous.with_key(&unknown));
    for path in ["/v1/resources", "/v1/keys", "/v1/cluster/nodes", "/v1/cluster/groups/global/copy"]
    {
        anonymous.get(path).await.problem(401, "unauthenticated");
        // Node 4 has not joined, so it cannot verify keys and returns 503. A 401 would keep a
        // worker with a valid key from trying the next node.
        for client in [&admin, &unknown_key_client] {
            assert_eq!(client.get(path).await.status, 503, "{path}");
        }
    }
    // Node 4 has no keys yet, but must not let a client create the first one.
    let first_key = json!({"name": "k", "scopes": [{"action": "cluster"}]});
    for client in [anonymous, &unknown_key_client] {
        assert!(client.post("/v1/keys", first_key.clone()).await.status >= 400);
    }

    for _ in 0..2 {
        assert!(assert_success(&replace("3").await).contains("node 4 has replaced node 3"));
    }
    crate::keys::catch_up(&admin).await;
    assert_eq!(admin.get("/v1/keys").await.is(200).body["items"].as_array().unwrap().len(), 1);
    for id in [3, 4] {
        cluster.at(id).get("/v1/cluster").await.problem(401, "unauthenticated");
    }
    unknown_key_client.get("/v1/cluster").await.problem(401, "unauthenticated");
}
