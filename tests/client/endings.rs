//! A usage report reaches either the server or the client's log, whatever happens to its release.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use ratequeue_api::client::{Client, ClientError, Held, Report};
use ratequeue_api::feedback::RequestOutcome;
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::fake::{problem, serve};
use crate::harness::eventually;

/// A client and a fake node. Only leases of the resource `priced` have a spend.
struct Setup {
    client: Client,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// If set, the node responds to every release with this error.
    error: Option<(u16, Value)>,
    /// The bodies of the releases that the node has accepted.
    accepted: Vec<Value>,
    /// The client's warnings.
    warnings: Vec<String>,
}

impl Setup {
    fn start(error: Option<(u16, Value)>) -> Self {
        let state = Arc::new(Mutex::new(State { error, ..State::default() }));
        let (node, log) = (Arc::clone(&state), Arc::clone(&state));
        let (url, _) = serve(move |request| {
            let mut node = node.lock();
            if request.path.ends_with("/acquire") {
                let spend = request.path.contains("priced").then_some(9);
                let lease = json!({
                    "id": "g.1", "resource": "r", "state": "held", "expires_in_ms": 600_000,
                    "lane": "acme", "spend": spend,
                });
                (200, lease)
            } else if let Some(error) = &node.error {
                error.clone()
            } else {
                node.accepted.push(json!(request.body));
                (200, json!({"id": "g.1", "state": "released", "refunded": {}, "debited": {}}))
            }
        });
        let client = Client::new(&url, None, Duration::from_secs(2)).unwrap();
        let client = client.with_warning_handler(move |text| log.lock().warnings.push(text.into()));
        Self { client, state }
    }

    async fn hold(&self, resource: &str) -> Held {
        self.client.request(resource).hold().await.unwrap()
    }

    /// Asserts that the node accepts exactly one release, with this body, and that the client has
    /// no warnings.
    async fn assert_only_release(&self, body: Value) {
        eventually("a release arrives", || async { self.state.lock().accepted.first().cloned() })
            .await;
        self.client.flush().await;
        let state = self.state.lock();
        assert_eq!((&state.accepted, &state.warnings), (&vec![body], &vec![]));
    }
}

/// Returns a report with a usage of `units`.
fn used(units: u64) -> Report {
    Report::default().used(units.into())
}

#[tokio::test]
async fn every_release_is_retried_after_an_outage() {
    simulate!();
    for resource in ["plain", "priced"] {
        let setup = Setup::start(Some(problem(503, "no-leader")));
        let result = setup.hold(resource).await.release_with(&used(2)).await;
        assert!(matches!(result, Err(ClientError::Unavailable(_))));
        setup.state.lock().error = None;
        setup.assert_only_release(json!({"used": 2})).await;
    }
}

#[tokio::test]
async fn a_background_release_warns_when_it_fails_and_when_it_is_lost() {
    simulate!();
    let setup = Setup::start(Some(problem(503, "no-leader")));
    setup.hold("plain").await.release_in_background(used(1));
    eventually("the release fails", || async { setup.state.lock().warnings.pop() }).await;
    setup.state.lock().error = Some(problem(403, "forbidden"));
    let warning = eventually("it is lost", || async { setup.state.lock().warnings.pop() }).await;
    assert!(warning.starts_with("a release is lost (forbidden)"), "{warning}");
}

#[tokio::test]
async fn a_retried_release_has_no_outdated_feedback() {
    simulate!();
    let setup = Setup::start(Some(problem(503, "no-leader")));
    let mut report = used(2).outcome(RequestOutcome::Throttled);
    report.retry_after_ms = Some(400);
    report.observed.insert("tokens".into(), 0);
    setup.hold("priced").await.release_with(&report).await.unwrap_err();
    setup.state.lock().error = None;
    // The retry omits the observation. The 400 ms have passed, so the delay is the minimum of 1 ms.
    setup
        .assert_only_release(json!({"used": 2, "outcome": "throttled", "retry_after_ms": 1}))
        .await;
}

#[tokio::test]
async fn a_cancelled_release_keeps_its_report() {
    let setup = Setup::start(None);
    // Poll the release once, and then drop it.
    assert!(setup.hold("plain").await.release_with(&used(7)).now_or_never().is_none());
    setup.assert_only_release(json!({"used": 7})).await;
}

#[tokio::test]
async fn a_lost_report_is_logged_with_its_lane_and_amounts() {
    simulate!();
    // The server still applies the report of an expired lease, so that report is not lost.
    for (status, code, lost_reports) in
        [(410, "lease-expired", 0), (404, "lease-not-found", 1), (503, "no-leader", 1)]
    {
        let setup = Setup::start(Some(problem(status, code)));
        setup.hold("priced").await.release_with(&used(7)).await.unwrap_err();
        setup.client.cancel_releases().await;
        let warnings = &setup.state.lock().warnings;
        assert_eq!(warnings.len(), lost_reports, "{code}");
        assert!(
            warnings.iter().all(|warning| warning.ends_with(r#"lane acme, {"used":7}"#)),
            "{warnings:?}"
        );
    }
}
