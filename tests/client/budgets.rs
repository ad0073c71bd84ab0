//! Budgets, prices, daily usage and early rejection through the Rust client.

use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::client::{Client, LeaseRequest, Outcome, Report};
use ratequeue_api::daily::UsageFilter;
use ratequeue_api::resource::QueuePatch;
use ratequeue_api::{ErrorCode, Load, ResourcePatch};
use ratequeue_test_clock::{bound, simulate};
use serde_json::json;

use crate::harness::{Node, concurrency, rate};

const HOUR_MS: u64 = 3_600_000;
const WAIT: Duration = Duration::from_secs(60);

/// Starts a node with a resource `llm` that has `slots` slots. Each tenant can afford two requests
/// from [`request`], and each user has a shadow budget of one request.
async fn start(slots: u64) -> (Node, Client) {
    let node = Node::start().await;
    let client = Client::new(&node.url(), None, Duration::from_secs(30)).unwrap();
    for (name, quota, cost) in [("tenant", 15_000, "spend"), ("user", 1, "one")] {
        let cap = json!({"kind": "rate", "quota": quota, "window_ms": HOUR_MS, "cost": cost});
        let template = json!({"match": format!("{name}:*"), "limits": {"cap": cap}});
        client.put_template(name, &template).await.unwrap();
    }
    let llm = json!({
        "limits": concurrency(slots),
        "budgets": ["tenant:{lane}"],
        "shadow_budgets": ["user:{metadata.user}"],
        "prices": {"input": 2_500_000, "output": 10_000_000, "cache_read": 1_250_000},
        "usage_days": 2,
    });
    node.client.put("/v1/resources/llm", llm).await.is(201);
    (node, client)
}

/// Builds a request in `lane` whose load costs 1,000 * 2.50 + 500 * 10 = 7,500 millionths.
fn request<'a>(client: &'a Client, lane: &str) -> LeaseRequest<'a> {
    let load = Load::Map([("input".to_owned(), 1_000), ("output".to_owned(), 500)].into());
    client.request("llm").lane(lane).metadata("user", "ann").load(load).wait(WAIT)
}

#[tokio::test]
async fn batches_carry_budgets_spend_and_billed_usage() {
    let (_node, client) = start(10).await;
    let results = join_all([(); 3].map(|()| request(&client, "acme").hold())).await;
    let (held, mut rejected): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    let held: Vec<_> = held.into_iter().flatten().collect();
    assert_eq!(held.len(), 2);
    let error = rejected.remove(0).unwrap_err();
    assert_eq!(
        (error.code(), error.budget()),
        (Some(ErrorCode::LimitExceeded), Some("tenant:acme"))
    );
    let lease = held[0].detail();
    assert_eq!((lease.spend, lease.budgets["tenant:acme"]["cap"]), (Some(7_500), 7_500));
    // Only the second grant exceeds the user's shadow budget.
    let over_budget: Vec<_> = held.iter().flat_map(|held| &held.detail().over_budget).collect();
    assert_eq!(over_budget, ["user:ann"]);

    // Each of the two leases is billed 200 * 2.50 + 800 * 1.25 + 100 * 10 = 2,500.
    let report = Report::default().billed([("input", 200), ("cache_read", 800), ("output", 100)]);
    held[0].report(&report.clone().used(Load::Map([("input".into(), 1)].into()))).await.unwrap();
    for released in join_all(held.into_iter().map(|held| held.release_with(&report))).await {
        assert_eq!(released.unwrap().spend, Some(2_500));
    }
    assert_eq!(client.usage("tenant:acme", None).await.unwrap().limits["cap"].used, 5_000);

    let mut filter = UsageFilter::default();
    (filter.lane, filter.from) = (Some("acme".to_owned()), Some("2020-01-01".to_owned()));
    let rows = client.daily_usage(&filter, 10, None).await.unwrap().items;
    assert_eq!(rows.iter().filter_map(|row| row.spend).sum::<u64>(), 5_000);
}

#[tokio::test]
async fn a_waiter_learns_which_budget_ran_out() {
    let (_node, client) = start(1).await;
    let mut first = Some(request(&client, "acme").hold().await.unwrap());
    let mut second = request(&client, "acme").start();
    // Once the second request is queued, the first is billed 10,000 of the tenant's 15,000. The
    // rest is too little for the second.
    let waited = second.hold(|_| {
        if let Some(held) = first.take() {
            held.release_in_background(Report::default().billed([("output", 1_000)]));
        }
    });
    assert_eq!(waited.await.unwrap_err().budget(), Some("tenant:acme"));
    second.give_up().await.unwrap();
    request(&client, "other").hold().await.unwrap();
}

#[tokio::test]
async fn invalid_billed_usage_does_not_prevent_the_release() {
    let (_node, client) = start(1).await;
    let held = request(&client, "acme").hold().await.unwrap();
    let released = held.release_with(&Report::default().billed([("Not a name", 1)])).await;
    // The release falls back to the price of the load.
    assert_eq!(released.unwrap().spend, Some(7_500));
}

/// Builds a request of `acme` that earmarks more than the tenant's whole budget.
fn earmarking(client: &Client) -> LeaseRequest<'_> {
    request(client, "acme").earmark([("output", 4_096)])
}

#[tokio::test]
async fn an_acquire_outwaits_the_earmarks_of_other_leases() {
    simulate!();
    let (_node, client) = start(10).await;
    let first = earmarking(&client).hold().await.unwrap();
    let release = async {
        tokio::time::sleep(Duration::from_millis(400)).await;
        first.release_with(&Report::default().billed([("input", 10)])).await.unwrap();
    };
    let (second, ()) = tokio::join!(earmarking(&client).hold(), release);
    assert!(second.unwrap().detail().waited_ms >= Some(200));
}

#[tokio::test]
async fn earmarks_end_an_acquire_at_its_timeout_or_at_once() {
    simulate!();
    let (_node, client) = start(10).await;
    let _first = earmarking(&client).hold().await.unwrap();
    let (short, began) = (Duration::from_millis(300), Instant::now());
    for (request, code) in [
        (earmarking(&client).wait(short), ErrorCode::WaitTimeout),
        (earmarking(&client).wait(Duration::ZERO), ErrorCode::LimitExceeded),
        (earmarking(&client).key("job"), ErrorCode::LimitExceeded),
    ] {
        let error = request.hold().await.unwrap_err();
        assert_eq!((error.code(), error.budget()), (Some(code), Some("tenant:acme")));
    }
    assert!((short..bound(WAIT / 4)).contains(&began.elapsed()));
    // An earmark stops no request that has none.
    request(&client, "acme").hold().await.unwrap();
}

#[tokio::test]
async fn a_release_states_the_guessed_part_or_the_spend() {
    let (_node, client) = start(1).await;
    // 200 * 2.50 + 100 * 10 = 1,500.
    let bill = Report::default().billed([("input", 200), ("output", 100)]);
    for (report, spend, estimated) in [
        (bill.clone().estimated_part([("output", 40)]), 1_500, 400),
        (bill.clone().spend(70), 70, 0),
        (bill.clone().paid(["tenant:acme"]), 0, 0),
        // The server rejects these fields, which the client then drops.
        (bill.clone().estimated_part([("output", 101)]), 1_500, 1_500),
        (bill.clone().spend(u64::MAX), 1_500, 1_500),
        (bill.clone().paid(["not a name"]), 1_500, 0),
    ] {
        let held = request(&client, "acme").hold().await.unwrap();
        let released = held.release_with(&report).await.unwrap();
        assert_eq!(
            (released.spend, released.estimated_spend),
            (Some(spend), estimated),
            "{report:?}"
        );
    }
}

#[tokio::test]
async fn an_acquire_states_its_tenant_its_prices_and_its_payer() {
    let (_node, client) = start(10).await;
    let anonymous = client.request("llm").load(Load::Map([].into()));
    for rejected in [anonymous.clone(), request(&client, "acme").priced_by(["seconds", "one"])] {
        assert_eq!(rejected.hold().await.unwrap_err().code(), Some(ErrorCode::BadRequest));
    }
    let held = anonymous.lane("default").priced_by(["input"]).hold().await.unwrap();
    assert!(held.detail().budgets.contains_key("tenant:default"));

    let held = request(&client, "acme").paid(["tenant:acme"]).hold().await.unwrap();
    assert_eq!(held.detail().spend, Some(0));
    assert!(!held.detail().budgets.contains_key("tenant:acme"));
}

#[tokio::test]
async fn fail_fast_rejects_a_request_without_queueing_it() {
    let (node, client) = start(1).await;
    node.client.create("r", rate(1, HOUR_MS)).await;
    let mut update = ResourcePatch::default();
    let mut queue = QueuePatch::default();
    queue.fail_fast = Some(Some(true));
    update.queue = Some(Some(queue));
    assert!(client.patch_resource("r", &update).await.unwrap().queue.fail_fast);
    client.request("r").hold().await.unwrap().release_with(&Report::default()).await.unwrap();

    let mut acquisition = client.request("r").wait(WAIT).start();
    let error = acquisition.hold(|_| panic!("the request must not be queued")).await.unwrap_err();
    assert_eq!((error.code(), error.budget()), (Some(ErrorCode::LimitExceeded), None));
}

/// Abandoning a lease declares that its work never started. `tenant:acme` counts the spend, and
/// `user:ann` counts requests.
#[tokio::test]
async fn an_abandoned_lease_counts_as_a_request_only_if_a_duplicate_may_use_it() {
    let (_node, client) = start(1).await;
    let used = async |budget| client.usage(budget, None).await.unwrap().limits["cap"].used;
    request(&client, "acme").hold().await.unwrap().abandon().await.unwrap();
    client.abandon(&request(&client, "acme").acquire().await.unwrap().id).await.unwrap();
    assert_eq!([used("tenant:acme").await, used("user:ann").await], [0, 0]);

    // With an explicit idempotency key, a duplicate request may be using the same lease.
    request(&client, "acme").key("job").hold().await.unwrap().abandon().await.unwrap();
    assert_eq!([used("tenant:acme").await, used("user:ann").await], [0, 1]);
}

#[tokio::test]
async fn an_abandoned_lease_refunds_its_load_after_an_extend() {
    let (_node, client) = start(1).await;
    let held = request(&client, "acme").hold().await.unwrap();
    held.report(&Report::default().outcome(Outcome::Ok)).await.unwrap();
    held.abandon().await.unwrap();
    assert_eq!(client.usage("tenant:acme", None).await.unwrap().limits["cap"].used, 0);
}
