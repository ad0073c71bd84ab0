//! `apply --dry-run` and `doctor` report a budget if and only if an acquire cannot use it.

use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli, run_with_stdin};
use crate::harness::{Client, Node, Proxy};

/// Runs `resource apply --dry-run`, asserts that it succeeds, and returns its warnings.
async fn dry_run(client: &Client, file: &Value) -> String {
    assert_stderr(
        &run_with_stdin(client, &["resource", "apply", "--dry-run", "-"], &file.to_string()).await,
        0,
        &[],
    )
}

async fn apply(client: &Client, file: &Value) {
    assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], &file.to_string()).await, 0);
}

#[tokio::test]
async fn dry_run_and_doctor_report_exactly_the_unusable_budgets() {
    let node = Node::start().await;
    let client = &node.client;
    // Only the first budget is usable. The others have another placement, have a concurrency limit,
    // count the spend of a resource without prices, or do not exist.
    let budgets = [
        Some(json!({"rate": "9/1h"})),
        Some(json!({"rate": "9/1h", "placement": "global"})),
        Some(json!({"concurrency": 1})),
        Some(json!({"spend": "9/month"})),
        None,
    ];
    let mut file = json!({"resources": {}, "templates": {}});
    let mut names = Vec::new();
    for (index, budget) in budgets.iter().enumerate() {
        // Define each budget as a template and as a resource, and refer to it by `{lane}` and by
        // its literal name.
        for (is_template, value) in [(true, "{lane}"), (true, "a"), (false, "{lane}"), (false, "a")]
        {
            let name = format!("r{index}-{}", names.len());
            file["resources"][&name] =
                json!({"preset": "openai", "rpm": 9, "budgets": [format!("{name}:{value}")]});
            match budget.clone() {
                Some(mut budget) if is_template => {
                    budget["match"] = json!(format!("{name}:*"));
                    file["templates"][&name] = budget;
                }
                Some(budget) => file["resources"][format!("{name}:a")] = budget,
                None => {}
            }
            names.push(name);
        }
    }

    let before = dry_run(client, &file).await;
    assert!(before.contains("its placement is global, not local"), "{before}");
    apply(client, &file).await;
    let reports =
        [before, dry_run(client, &file).await, assert_exit(&cli(client, "doctor").await, 0)];
    let mut rejected = 0;
    for name in names {
        let path = format!("/v1/resources/{name}/acquire");
        let is_rejected = client.post(&path, json!({"lane": "a"})).await.status >= 400;
        rejected += usize::from(is_rejected);
        for report in &reports {
            let is_reported = report.contains(&format!("of the resource {name} "));
            assert_eq!(is_reported, is_rejected, "{name}: {report}");
        }
    }
    // Four unusable budgets, in four variants each.
    assert_eq!(rejected, 16);
}

#[tokio::test]
async fn a_template_may_leave_the_prices_to_its_overrides() {
    let node = Node::start().await;
    let client = &node.client;
    let mut file = json!({
        "templates": {
            "tenants": {"match": "tenant:*", "spend": "9/month"},
            "models": {"match": "m/*", "preset": "openai", "budgets": ["tenant:{lane}"]},
        },
        "resources": {"m/a": {"price": {"input": 2, "output": 8, "cache_read": 1}}},
    });

    let applied = run_with_stdin(client, &["resource", "apply", "-"], &file.to_string()).await;
    assert_eq!(assert_stderr(&applied, 0, &[]), "");
    let doctor = assert_exit(&cli(client, "doctor").await, 0);
    assert!(!doctor.contains("cannot use"), "{doctor}");
    let acquire = json!({"lane": "a", "load": {"input": 1, "output": 1}});
    assert_eq!(client.post("/v1/resources/m%2Fa/acquire", acquire.clone()).await.status, 200);
    let unpriced = client.post("/v1/resources/m%2Fb/acquire", acquire).await;
    unpriced.problem(422, "invalid-resource").assert_detail(&["no prices"]);

    // An override without prices is still a mistake.
    file["resources"]["m/b"] = json!({"preset": "openai", "rpm": 9});
    let report = dry_run(client, &file).await;
    assert!(report.contains("of the resource m/b cannot use"), "{report}");
    assert!(!report.contains("of the template"), "{report}");
}

#[tokio::test]
async fn a_dry_run_reports_only_what_its_files_affect() {
    let node = Node::start().await;
    let existing = json!({
        "resources": {"cap": {"rate": "9/1h"}, "other": {"rate": "9/1h", "budgets": ["missing"]}},
        "templates": {"models": {"match": "m/*", "rate": "9/1h", "shadow_budgets": ["cap"]}},
    });
    apply(&node.client, &existing).await;

    // The budget of `other` is missing, but neither file affects it. The second file makes `cap`
    // unusable for the template, because a budget cannot have a concurrency limit.
    assert_eq!(dry_run(&node.client, &json!({"resources": {"cap": {"rate": "8/1h"}}})).await, "");
    let report = dry_run(&node.client, &json!({"resources": {"cap": {"concurrency": 1}}})).await;
    assert!(report.contains("of the template models cannot use the resource cap"), "{report}");
    assert!(report.contains("listed as over budget") && !report.contains("missing"), "{report}");
}

#[tokio::test]
async fn slow_a_check_that_cannot_finish_is_reported() {
    simulate!();
    let node = Node::start().await;
    let owner = json!({"resources": {"model": {"rate": "9/1h", "budgets": ["cap"]}}});
    let budget = json!({"resources": {"cap": {"concurrency": 1}}});
    apply(&node.client, &owner).await;

    // The proxy responds with 503 to requests that contain `failing_request`: first the lookup of
    // the budget, and then the listing of the resources that may use it.
    let check = async |failing_request, file| {
        let proxy = Proxy::start(&node.client.url()).await;
        proxy.fail_requests_with(failing_request);
        let client = Client::new(proxy.url());
        let (dry_run_report, doctor) = tokio::join!(dry_run(&client, file), cli(&client, "doctor"));
        for report in [dry_run_report, assert_exit(&doctor, 0)] {
            assert!(report.contains("could not check") && report.contains("503"), "{report}");
        }
    };
    tokio::join!(check("/cap/definition ", &owner), check("instances=false", &budget));
}
