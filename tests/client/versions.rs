//! The client against servers that are newer or older than itself.
//!
//! An *observation* is the provider's remaining quota in a report. Its *details* are `limit` and
//! `reset_ms`, which a 0.2 server rejects.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError, EventMessage, EventsRequest, Report};
use ratequeue_api::feedback::Observation;
use ratequeue_api::key::CreateKeyRequest;
use ratequeue_api::{ErrorCode, LeaseState, Load, Resource};
use serde_json::{Value, json};

use super::fake::{Log, problem, serve};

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

/// Starts a node that, like 0.2, rejects a whole request in which an observation has a `limit` or a
/// `reset_ms`. It also rejects an observation of the limit `unknown`.
fn node_without_observation_details() -> (Client, Log) {
    let (url, log) = serve(|request| {
        let body = json!(request.body).to_string();
        if ["\"limit\"", "\"reset_ms\"", "\"unknown\""].iter().any(|key| body.contains(key)) {
            problem(400, "bad-request")
        } else if let Some(Value::Array(items)) = request.body.get("items") {
            (200, json!({"items": vec![released(); items.len()]}))
        } else {
            (200, if request.path.ends_with("/extend") { held() } else { released() })
        }
    });
    (client(&url), log)
}

/// Returns the bodies of the logged requests, and clears the log.
fn take_bodies(log: &Log) -> Vec<Value> {
    log.lock().drain(..).map(|request| json!(request.body)).collect()
}

/// Returns a report with an observation of `limit`, its full request body, and the reduced body
/// that a 0.2 server accepts.
fn detailed_report(limit: &str) -> (Report, Value, Value) {
    let observation = Observation::new(7).limit(90).reset_ms(4);
    let report = Report::default().used(Load::One(3)).throttled(Some(9));
    let body = |observation: Value| {
        let observed = json!({limit: observation});
        json!({"used": 3, "outcome": "throttled", "retry_after_ms": 9, "observed": observed})
    };
    let full = body(json!({"remaining": 7, "limit": 90, "reset_ms": 4}));
    (report.observation(limit, observation), full, body(json!({"remaining": 7})))
}

#[tokio::test]
async fn omits_only_the_details_of_observations_once_a_server_has_rejected_them() {
    let (report, full, basic) = detailed_report("tpm");
    for extends_first in [false, true] {
        let (client, log) = node_without_observation_details();
        if extends_first {
            client.report("g.1", &report).await.unwrap();
        } else {
            client.release_with("g.1", &report).await.unwrap();
        }
        assert_eq!(take_bodies(&log), [full.clone(), basic.clone()]);

        // From now on, the client and its clones omit the details at the first attempt.
        client.clone().report("g.2", &report).await.unwrap();
        client.release_with("g.2", &report).await.unwrap();
        assert_eq!(take_bodies(&log), [basic.clone(), basic.clone()]);
    }
}

#[tokio::test]
async fn a_batch_with_rejected_details_loses_no_other_feedback() {
    let (client, log) = node_without_observation_details();
    let (report, _, basic) = detailed_report("tpm");
    for result in join_all(["g.1", "g.2", "g.3"].map(|id| client.release_with(id, &report))).await {
        result.unwrap();
    }

    let bodies = take_bodies(&log);
    assert_eq!(bodies[0]["items"].as_array().map(Vec::len), Some(3));
    // The accepted releases may be batched or single. Compare them without their lease ids.
    let accepted = bodies.into_iter().filter(|body| !body.to_string().contains("reset_ms"));
    let mut releases: Vec<Value> = accepted
        .flat_map(|body| body["items"].as_array().cloned().unwrap_or_else(|| vec![body]))
        .collect();
    releases.iter_mut().for_each(|release| drop(release.as_object_mut().unwrap().remove("id")));
    assert_eq!(releases, vec![basic; 3]);
}

#[tokio::test]
async fn keeps_sending_details_after_a_rejection_with_another_cause() {
    let (client, log) = node_without_observation_details();
    let (report, full, basic) = detailed_report("unknown");
    for _ in 0..2 {
        client.release_with("g.1", &report).await.unwrap();
        // Each release is tried in full, then without the details, and then without any feedback.
        assert_eq!(take_bodies(&log), [full.clone(), basic.clone(), json!({"used": 3})]);
    }
}

#[test]
fn leaves_out_details_that_no_server_accepts() {
    let invalid = Observation::new(7).limit(0).reset_ms(u64::MAX);
    // Replace the observation of the report. The result must equal the body without details.
    let report = detailed_report("tpm").0.observation("tpm", invalid);
    assert_eq!(json!(report), detailed_report("tpm").2);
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
