//! Definitions that are edited from another region: their placement, dry runs and plans.

use ratequeue_test_clock::simulate;
use reqwest::Method;
use serde_json::json;

use super::{EU, US, local_regions};
use crate::cluster::{Cluster, GLOBAL};
use crate::harness::billing::weekly;
use crate::harness::{Client, concurrency};

const TENANTS: &str = "/v1/templates/tenants";
const PRO: &str = "/v1/templates/pro";
const ACME: &str = "/v1/resources/tenant:acme";

/// Starts node 1 in the EU and node 2 in the US, which has a template of tenants with 2 requests each.
async fn with_tenants() -> Cluster {
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let tenants = json!({"match": "tenant:*", "placement": US, "limits": weekly(2)});
    cluster.at(2).define("tenants", tenants).await;
    cluster
}

/// Counts the grants among ten requests.
async fn grants(client: &Client, name: &str) -> usize {
    let mut granted = 0;
    for _ in 0..10 {
        let response = client.acquire(name, json!({})).await;
        if response.status != 429 {
            client.release(&response.is(200).id()).await.is(200);
            granted += 1;
        }
    }
    granted
}

#[tokio::test]
async fn a_new_definition_needs_a_placement_unless_it_has_a_template_or_a_plan() {
    simulate!();
    let cluster = with_tenants().await;
    let (eu, limits) = (cluster.at(1), json!({"limits": weekly(5)}));
    for (path, body) in [
        ("/v1/resources/r", limits.clone()),
        ("/v1/templates/users", json!({"match": "user:*", "limits": weekly(5)})),
        (PRO, limits.clone()),
    ] {
        for query in ["?dry_run=true", ""] {
            eu.put(&format!("{path}{query}"), body.clone())
                .await
                .problem(422, "invalid-resource")
                .assert_detail(&["placement is required", EU, US, GLOBAL]);
        }
        eu.get(path).await.is(404);
    }

    eu.put(PRO, json!({"placement": US, "limits": weekly(5)})).await.is(201);
    for (path, body, status) in [
        (ACME, limits.clone(), 201),
        ("/v1/templates/trials", json!({"match": "tenant:trial:*", "limits": weekly(1)}), 201),
        ("/v1/resources/r", json!({"plan": "pro"}), 201),
        // These two exist by now.
        ("/v1/resources/r", limits, 200),
        (PRO, json!({"limits": weekly(6)}), 200),
    ] {
        assert_eq!(eu.put(path, body).await.is(status).str("placement"), US, "{path}");
    }
}

#[tokio::test]
async fn a_retried_put_without_a_placement_gets_its_first_response_after_a_delete() {
    simulate!();
    let cluster = local_regions(&[(EU, 1), (US, 1)]).await;
    let (eu, path) = (cluster.at(1), "/v1/resources/r");
    let (key, body) = ([("Idempotency-Key", "put")], json!({"limits": concurrency(2)}));
    eu.create_in("r", US, concurrency(1)).await;
    let first = eu.request(Method::PUT, path, &key, Some(body.clone())).await;
    eu.delete(path).await.is(204);
    cluster.assert_converged_in(GLOBAL, &[1, 2]).await;

    let retried = eu.request(Method::PUT, path, &key, Some(body)).await;
    assert_eq!(retried.is(200).body, first.is(200).body);
    eu.get(path).await.problem(404, "resource-not-found");
}

#[tokio::test]
async fn a_dry_run_from_another_region_predicts_the_result_and_changes_nothing() {
    simulate!();
    let cluster = with_tenants().await;
    let (eu, us) = (cluster.at(1), cluster.at(2));
    let far = json!({"placement": US, "limits": concurrency(1)});
    let predicted = eu.put("/v1/resources/r?dry_run=true", far.clone()).await;
    assert_eq!(predicted.is(201).str("placement"), US);
    us.get("/v1/resources/r").await.problem(404, "resource-not-found");
    // The dry run has not reserved the name either.
    eu.create_in("r", EU, concurrency(1)).await;
    us.put("/v1/resources/r?dry_run=true", far).await.problem(409, "placement-conflict");

    assert_eq!(grants(eu, "tenant:acme").await, 2);
    let raise = json!({"limits": {"cap": {"quota": 3}}});
    for path in [ACME, TENANTS] {
        let predicted = eu.patch(&format!("{path}?dry_run=true"), raise.clone()).await;
        assert_eq!(predicted.is(200).body["limits"]["cap"]["quota"], 3);
    }
    let slots = json!({"limits": concurrency(1)});
    for (method, path, body) in [
        (Method::PUT, ACME, Some(slots)),
        (Method::DELETE, ACME, None),
        (Method::DELETE, TENANTS, None),
    ] {
        let send = async |query: &str| {
            eu.request(method.clone(), &format!("{path}{query}"), &[], body.clone()).await
        };
        for query in ["?dry_run=true", ""] {
            send(query).await.problem(409, "usage-would-be-lost").assert_detail(&["tenant:acme"]);
        }
        let allowed = send("?dry_run=true&discard_usage=true").await;
        assert!(allowed.is_success(), "{}\nreturned {}", allowed.request, allowed.text);
    }
    assert_eq!(grants(us, "tenant:acme").await, 0);

    eu.delete(&format!("{ACME}?discard_usage=true")).await.is(204);
    assert_eq!(grants(us, "tenant:acme").await, 2);
}

#[tokio::test]
async fn a_plan_is_joined_changed_and_left_from_another_region() {
    simulate!();
    let cluster = with_tenants().await;
    let eu = cluster.at(1);
    assert_eq!(grants(eu, "tenant:acme").await, 2);
    eu.put("/v1/templates/near", json!({"placement": EU, "limits": weekly(9)})).await.is(201);
    eu.patch(ACME, json!({"plan": "near"}))
        .await
        .problem(422, "invalid-resource")
        .assert_detail(&["needs the same placement"]);

    eu.put(PRO, json!({"placement": US, "limits": weekly(5)})).await.is(201);
    assert_eq!(eu.patch(ACME, json!({"plan": "pro"})).await.is(200).str("plan"), "pro");
    assert_eq!(grants(eu, "tenant:acme").await, 3);

    let raised = eu.patch(PRO, json!({"limits": {"cap": {"quota": 6}}})).await;
    assert_eq!(raised.is(200).u64("instances"), 1);
    assert_eq!(grants(eu, "tenant:acme").await, 1);
    let members = eu.get("/v1/resources?template=pro").await;
    assert_eq!(members.is(200).body["items"][0]["name"], "tenant:acme");

    let left = eu.patch(ACME, json!({"plan": null})).await;
    assert_eq!(left.is(200).body["limits"]["cap"]["quota"], 2);
    assert_eq!(eu.cap_used("tenant:acme").await, 6);
}
