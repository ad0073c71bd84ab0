//! The checks of money compare with the definition in the region that owns it.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::{EU, US, local_regions};

#[tokio::test]
async fn a_node_of_another_region_leaves_the_check_to_the_owner() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let (node, path) = (cluster.at(1), "/v1/resources/far");
    let cap = |quota: Value| {
        let limit = json!({"kind": "rate", "quota": quota, "period": "month", "cost": "spend"});
        json!({"placement": US, "limits": {"spend_per_month": limit}})
    };
    node.put(path, cap(json!(500))).await.is(422);
    node.define("far", cap(json!("0.0005"))).await;

    for (quota, status) in [(500, 200), (501, 422)] {
        node.put(path, cap(json!(quota))).await.is(status);
        node.patch(path, json!({"limits": {"spend_per_month": {"quota": quota}}})).await.is(status);
    }
    for (used, status) in [(json!(5), 400), (json!("0.000005"), 200), (json!(5), 200)] {
        let used = json!({"used": {"spend_per_month": used}});
        node.post(&format!("{path}/usage"), used).await.is(status);
    }
}
