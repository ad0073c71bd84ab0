//! The client's types parse the responses of newer servers, and send older ones no needless field.

use ratequeue_api::client::Report;
use ratequeue_api::feedback::Observation;
use ratequeue_api::key::NewKey;
use ratequeue_api::{Lease, LeaseState, List, Resource, ResourceView};
use serde_json::{Value, from_value, json};

/// A resource as a newer server might send it, with unknown fields and an unknown kind of limit.
fn future_resource() -> Value {
    json!({
        "name": "r", "placement": "g", "version": 1, "effective_index": 1, "new": 1,
        "limits": {
            "a": {"kind": "rate", "quota": 5, "window_ms": 1, "new": {}},
            "b": {"kind": "new", "quota": 6},
        },
        "queue": {"max_waiting": 7, "new": 1},
        "lease": {"default_ttl_ms": 8, "new": [1]},
    })
}

#[test]
fn ignores_unknown_fields_and_enum_values_in_resources() {
    let resource: ResourceView = from_value(future_resource()).unwrap();
    assert_eq!((resource.queue.max_waiting, resource.lease.default_ttl_ms), (7, 8));
    assert_eq!(resource.limits["a"].quota, 5);
    assert_eq!(resource.limits["b"].kind, "new");

    let page = json!({"items": vec![future_resource(); 3], "next_cursor": null});
    assert_eq!(from_value::<List<ResourceView>>(page).unwrap().items, vec![resource; 3]);
}

#[test]
fn a_lease_in_an_unknown_state_has_ended() {
    let lease: Lease = from_value(json!({"id": "g.1", "resource": "r", "state": "new"})).unwrap();
    assert_eq!(lease.state, LeaseState::Rejected);
}

#[test]
fn an_unknown_scope_does_not_lose_the_secret_of_a_new_key() {
    let scopes = json!([{"action": "new"}, {"action": "read", "new": 1}]);
    let key = json!({"key": "rq_1", "id": "1", "name": "k", "created_at_ms": 1, "scopes": scopes});
    let key: NewKey = from_value(key).unwrap();
    assert_eq!((key.key.expose(), key.view.scopes.len()), ("rq_1", 1));
}

#[test]
fn does_not_send_default_settings() {
    let limits = json!({"a": {"kind": "concurrency", "quota": 1}});
    let expected = json!({"limits": limits, "queue": {"max_waiting": 3}});
    assert_eq!(json!(from_value::<Resource>(expected.clone()).unwrap()), expected);
}

#[test]
fn leaves_out_details_that_no_server_accepts() {
    let invalid = Observation::new(7).limit(0).reset_ms(u64::MAX);
    let report = Report::default().observation("tpm", Observation::new(1).limit(90));
    assert_eq!(
        json!(report.observation("tpm", invalid)),
        json!({"observed": {"tpm": {"remaining": 7}}})
    );
}
