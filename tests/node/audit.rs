//! The audit log names who set which values.

use reqwest::Method;
use serde_json::{Map, Value, json};

use super::secrets::start_with_admin_key;
use crate::harness::{Client, Start, concurrency, eventually};

#[tokio::test]
async fn a_record_has_the_name_of_the_key_and_the_values_that_were_set() {
    let start = Start::with(&["dev", "--auth=on"]);
    let (_node, url, key) = start_with_admin_key(&start).await;
    let admin = Client::new(url).with_key(&key);
    // Returns the last record of a path, once it has this status.
    let record = async |path: &str, status: u16| -> Value {
        let find = async || {
            let log = start.stderr();
            let lines = log.lines().filter_map(|line| line.split_once("audit: "));
            let mut records = lines.map(|(_, json)| serde_json::from_str::<Value>(json).unwrap());
            records.rfind(|it| it["path"] == path).filter(|it| it["status"] == status)
        };
        eventually("the record is written", find).await
    };

    let scopes = json!([{"action": "resources", "resources": ["tenant:a*"]}]);
    let new_key = json!({"name": "support \"desk\"", "scopes": scopes});
    let desk_key = admin.post("/v1/keys", new_key.clone()).await.is(201).str("key").to_owned();
    assert_eq!(record("/v1/keys", 201).await["values"], new_key);
    let desk = admin.with_key(&desk_key);

    // The largest field gives way, and the read-only one is not a value.
    let lanes = (0..64).map(|n| (format!("{n:0128}"), json!({"weight": 2})));
    let lanes: Map<_, _> = lanes.collect();
    let template =
        json!({"match": "tenant:*", "limits": concurrency(7), "lanes": lanes, "version": 3});
    admin.define("tenants", template).await;
    let put = record("/v1/templates/tenants", 201).await;
    assert_eq!(put["values"], json!({"match": "tenant:*", "limits": concurrency(7)}));
    assert_eq!(put["omitted"], json!(["lanes"]));

    let (path, raise) =
        ("/v1/resources/tenant:acme", json!({"limits": {"slots": {"quota": 91_357}}}));
    desk.patch(path, raise.clone()).await.is(200);
    let patch = record(path, 200).await;
    assert_eq!([&patch["key_name"], &patch["values"]], [&new_key["name"], &raise]);

    let pause = "/v1/resources/tenant:acme/pause";
    // The harness rejects a response with a whole key, and this one repeats the reason.
    let (id, secret) = desk_key[..desk_key.len() - 1].rsplit_once('_').unwrap();
    desk.post(pause, json!({"reason": format!("a\u{202e}b\u{2028}c {id}_{secret}")})).await.is(200);
    let reason = format!("a\u{202e}b\u{2028}c {id}_[redacted]");
    assert_eq!(record(pause, 200).await["values"]["reason"], reason);

    // Denied by the guard, denied by the handler, and invalid.
    for (path, status, body) in [
        ("/v1/resources/tenant:other", 403, &raise),
        ("/v1/templates/tenants", 403, &raise),
        (path, 400, &json!({"password": "hunter2"})),
    ] {
        desk.patch(path, body.clone()).await.is(status);
        let rejected = record(path, status).await;
        assert_eq!([&rejected["key_name"], &rejected["values"]], [&new_key["name"], &Value::Null]);
    }
    let revoke = format!("/v1/keys/{}", id.trim_start_matches("rq_"));
    admin.request(Method::DELETE, &revoke, &[], Some(json!({"password": "hunter2"}))).await.is(204);
    assert_eq!(record(&revoke, 204).await["values"], Value::Null);

    let log = start.stderr();
    assert!(!log.contains(secret) && !log.contains(['\u{202e}', '\u{2028}']), "{log}");
}
