//! The client against newer servers, and against gateways in front of them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError, EventMessage, EventsRequest, Report};
use ratequeue_api::feedback::Observation;
use ratequeue_api::key::CreateKeyRequest;
use ratequeue_api::{ErrorCode, LeaseState, Load, Resource};
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::fake::{problem, serve};

fn client(url: &str) -> Client {
    Client::new(url, None, Duration::from_secs(10)).unwrap()
}

/// Returns a client of a fake node that responds to every request with 200 and this body.
fn client_receiving(body: Value) -> Client {
    client(&serve(move |_| (200, body.clone())).0)
}

fn held() -> Value {
    json!({"id": "g.1", "resource": "r", "state": "held", "expires_in_ms": 60_000})
}

fn released() -> Value {
    json!({"id": "g.1", "state": "released", "refunded": {}, "debited": {}})
}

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

#[tokio::test]
async fn ignores_unknown_fields_and_enum_values_in_resources() {
    let resource = client_receiving(future_resource()).resource("r").await.unwrap().unwrap();
    assert_eq!((resource.queue.max_waiting, resource.lease.default_ttl_ms), (7, 8));
    assert_eq!(resource.limits["a"].quota, 5);
    assert_eq!(resource.limits["b"].kind, "new");

    let page = json!({"items": vec![future_resource(); 3], "next_cursor": null});
    assert_eq!(client_receiving(page).resources(3, None).await.unwrap().items, vec![resource; 3]);
}

#[tokio::test]
async fn a_malformed_response_is_still_an_error() {
    let mut resource = future_resource();
    resource.as_object_mut().unwrap().remove("version");
    let error = client_receiving(resource).resource("r").await.unwrap_err();
    assert!(
        matches!(&error, ClientError::Foreign(_, cause) if cause.contains("version")),
        "{error}"
    );
}

#[tokio::test]
async fn a_lease_in_an_unknown_state_has_ended() {
    let lease =
        client_receiving(json!({"id": "g.1", "resource": "r", "state": "new"})).lease("g.1").await;
    assert_eq!(lease.unwrap().state, LeaseState::Rejected);
}

#[tokio::test]
async fn an_unknown_scope_does_not_lose_the_secret_of_a_new_key() {
    let scopes = json!([{"action": "new"}, {"action": "read", "new": 1}]);
    let key = json!({"key": "rq_1", "id": "1", "name": "k", "created_at_ms": 1, "scopes": scopes});
    let request: CreateKeyRequest =
        serde_json::from_value(json!({"name": "k", "scopes": []})).unwrap();
    let key = client_receiving(key).create_key(&request).await.unwrap();
    assert_eq!((key.key.expose(), key.view.scopes.len()), ("rq_1", 1));
}

#[tokio::test]
async fn returns_events_of_unknown_kinds_and_skips_other_unknown_messages() {
    let event = |kind: &str| {
        let data = json!({"kind": kind, "group": "g", "log_index": 1, "ordinal": 1, "at_ms": 1});
        format!("event: {kind}\ndata: {data}\n\n")
    };
    let client = client_receiving(json!(format!(
        "event: newer\ndata: {{}}\n\n{}{}",
        event("new"),
        event("granted")
    )));
    // The first message lacks the fields of an event, so it is skipped.
    let mut events = client.events(&EventsRequest::default());
    for kind in ["new", "granted"] {
        let next = events.next().await.unwrap();
        assert!(matches!(next, EventMessage::Event(event) if event.kind == kind));
    }
}

#[tokio::test]
async fn does_not_send_default_settings() {
    let (url, log) = serve(|_| (200, future_resource()));
    let limits = json!({"a": {"kind": "concurrency", "quota": 1}});
    let expected = json!({"limits": limits, "queue": {"max_waiting": 3}});
    let resource: Resource = serde_json::from_value(expected.clone()).unwrap();
    client(&url).put_resource("r", &resource).await.unwrap();
    assert_eq!(json!(log.lock()[0].body), expected);
}

#[tokio::test]
async fn sends_single_requests_when_there_is_no_batch_route() {
    for missing in [problem(404, "not-found"), (405, json!("<html>")), (403, json!("<html>"))] {
        let (url, log) =
            serve(
                move |request| {
                    if request.path.ends_with(":batch") { missing.clone() } else { (200, held()) }
                },
            );
        let client = client(&url);
        for keys in [["a", "b"], ["c", "d"]] {
            for lease in join_all(keys.map(|key| client.request("r").key(key).acquire())).await {
                assert_eq!(lease.unwrap().state, LeaseState::Held);
            }
        }
        let batches = log.lock().iter().filter(|request| request.path.ends_with(":batch")).count();
        // One failed batch and four single requests: the second pair does not try a batch again.
        assert_eq!((batches, log.lock().len()), (1, 5));
    }
}

#[tokio::test]
async fn releases_without_feedback_when_the_server_rejects_it() {
    let (url, log) = serve(|request| {
        if request.body.contains_key("outcome") {
            problem(400, "bad-request")
        } else {
            (200, released())
        }
    });
    let report = Report::default().used(Load::One(3)).throttled(Some(9)).observed("tpm", 7);
    client(&url).release_with("g.1", &report).await.unwrap();

    let sent: Vec<Value> = log.lock().iter().map(|request| json!(request.body)).collect();
    let observed = json!({"tpm": {"remaining": 7}});
    let full =
        json!({"used": 3, "outcome": "throttled", "retry_after_ms": 9, "observed": observed});
    assert_eq!(sent, [full, json!({"used": 3})]);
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

#[tokio::test]
async fn reports_each_warning_once() {
    let mut lease = held();
    lease["warnings"] = json!(["first", "second"]);
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let handler_warnings = Arc::clone(&warnings);
    let client = client_receiving(lease)
        .with_warning_handler(move |text| handler_warnings.lock().push(text.to_owned()));
    for key in ["a", "b"] {
        client.request("r").key(key).acquire().await.unwrap();
    }
    assert_eq!(*warnings.lock(), ["first", "second"]);
}

#[tokio::test]
async fn a_too_many_requests_error_is_retried_after_its_delay() {
    simulate!();
    let busy = |delay_ms: u64| {
        let (status, mut body) = problem(429, "too-many-requests");
        body["retry_after_ms"] = json!(delay_ms);
        (status, body)
    };
    let first_request_at = Mutex::new(None);
    let (url, log) = serve(move |_| {
        let elapsed = first_request_at.lock().get_or_insert_with(Instant::now).elapsed();
        if elapsed < Duration::from_millis(400) { busy(400) } else { (200, held()) }
    });
    client(&url).lease("g.1").await.unwrap();
    assert_eq!(log.lock().len(), 2);

    // A delay beyond the timeout fails the request without a retry.
    let (url, log) = serve(move |_| busy(u64::MAX));
    let error = client(&url).lease("g.1").await.unwrap_err();
    assert_eq!((error.code(), log.lock().len()), (Some(ErrorCode::TooManyRequests), 1));
    let error = client(&url).events(&EventsRequest::default()).next().await.unwrap_err();
    assert_eq!((error.code(), log.lock().len()), (Some(ErrorCode::TooManyRequests), 2));
}

/// A deferred grant was delayed by a stall, and is reported as `waiting`. With a `wait_ms` of 0,
/// the client must release it and report a rejection.
#[tokio::test]
async fn releases_a_deferred_grant_when_it_may_not_wait() {
    let (url, log) = serve(|request| {
        let deferred = json!({"id": "g.1", "resource": "r", "state": "waiting", "deferred": true});
        if request.path.ends_with("/acquire") { (202, deferred) } else { (200, released()) }
    });
    let result = client(&url).request("r").key("a").acquire().await;
    assert_eq!(result.unwrap_err().code(), Some(ErrorCode::LimitExceeded));
    let paths: Vec<String> = log.lock().iter().map(|request| request.path.clone()).collect();
    assert_eq!(paths, ["/v1/resources/r/acquire", "/v1/leases/g.1/release"]);
}
