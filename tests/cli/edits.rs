//! A command that makes acquires fail, other than by a limit or a pause, reports that.
//!
//! The oracle is the server: the same acquires are sent before and after each edit.

use std::process::Output;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, cli, run_with_stdin, text};
use crate::harness::{Client, Node};

/// A working setup. Its regional resources have a global budget for each tenant.
fn setup() -> Value {
    let prices = "load=1,input=1,output=1,cache_read=1";
    json!({
        "templates": {
            "tenants": {"match": "tenant:*", "spend": "9/month", "placement": "global", "regional_copies": true},
            "models": {"match": "model:*", "rate": "9k/1s", "price": prices, "budgets": ["tenant:{lane}"]},
        },
        "resources": {
            "tenant:acme": {"spend": "99/month"},
            "team:acme": {"calendar": "9k/day"},
            "total": {"calendar": "9k/day"},
            "chat": {"rate": "9k/1s", "price": prices, "budgets": ["tenant:{lane}", "total"]},
            "model:free": {"rate": "9k/1s", "budgets": ["total"]},
        },
    })
}

/// The names and the patterns that are edited. The setup lacks some of them.
const TARGETS: [(&str, Option<&str>); 11] = [
    ("tenants", Some("tenant:*")),
    ("tenants-pro", Some("tenant:pro*")),
    ("models", Some("model:*")),
    ("teams", Some("team:*")),
    ("tenant:acme", None),
    ("tenant:pro1", None),
    ("team:acme", None),
    ("total", None),
    ("chat", None),
    ("model:free", None),
    ("model:big", None),
];
/// Flags of both `create` and `set`.
const FLAGS: [&str; 13] = [
    "--rate 8k/1s",
    "--concurrency 9k",
    "--spend 50/month",
    "--calendar 8k/day",
    "--regional-copies",
    "--grants fast",
    "--budget total",
    "--budget tenant:{lane}",
    "--budget team:{lane}",
    "--budget missing",
    "--price input=2",
    "--price load=2",
    "--preset anthropic --itpm 9M",
];
const SETTINGS: [&str; 7] = [
    "regional_copies=false",
    "lanes.acme.weight=2",
    "prices=null",
    "prices.load=null",
    "prices.output=null",
    "budgets=null",
    "per_day.cost=input",
];

/// Returns fields to replace in a definition of a file. `null` removes a field.
fn file_edits() -> Value {
    json!([
        {"spend": "50/month"}, {"rate": "8k/1s"}, {"concurrency": 9_000}, {"grants": "fast"},
        {"regional_copies": true}, {"regional_copies": false}, {"regional_copies": null},
        {"placement": "local"}, {"placement": "global"}, {"price": null}, {"price": "input=2"},
        {"budgets": ["team:{lane}"]}, {"budgets": ["tenant:pro1"]}, {"budgets": ["chat"]},
        {"shadow_budgets": ["missing"]}, {"lanes": {"acme": {"weight": 2}}},
        {"limits": {"tokens": {"kind": "rate", "quota": 9_000, "period": "day", "cost": "input"}}},
    ])
}

async fn start() -> Node {
    let node = Node::start().await;
    assert_exit(&apply(&node.client, &setup()).await[1], 0);
    node
}

/// Applies a file after a dry run, asserts that they have the same verdict, and returns both.
async fn apply(client: &Client, file: &Value) -> [Output; 2] {
    let file = file.to_string();
    // A region's report may bring usage between the two runs.
    let args = ["resource", "apply", "--discard-usage", "-"];
    let dry = run_with_stdin(client, &[&args[..], &["--dry-run"]].concat(), &file).await;
    let real = run_with_stdin(client, &args, &file).await;
    let verdict = |output: &Output| {
        let summary = text(&output.stderr).lines().last().map(str::to_owned);
        (output.status.code(), summary.filter(|_| !output.status.success()))
    };
    assert_eq!(verdict(&dry), verdict(&real), "{file}\n{dry:?}\n{real:?}");
    [dry, real]
}

/// Sends each kind of acquire, and returns the problem of each one that fails other than with 429.
async fn failures(client: &Client) -> Vec<Option<Value>> {
    let mut items = Vec::new();
    for resource in ["chat", "model:free", "model:big"] {
        for lane in ["acme", "pro1", "other"] {
            for load in [json!(1), json!({"input": 1}), json!({"input": 1, "output": 1})] {
                items.push(json!({"resource": resource, "lane": lane, "load": load}));
            }
        }
    }
    let results = client.post("/v1/acquire:batch", json!({"items": items})).await;
    let failure = |it: &Value| (it["status"] != 200 && it["status"] != 429).then(|| it.clone());
    results.is(200).body["items"].as_array().unwrap().iter().map(failure).collect()
}

fn random_file(random: &mut StdRng) -> Value {
    let mut file = if random.random_bool(0.3) { setup() } else { json!({}) };
    for _ in 0..random.random_range(1..=3) {
        let (name, pattern) = *TARGETS.choose(random).unwrap();
        let section = if pattern.is_some() { "templates" } else { "resources" };
        let new = json!({"calendar": "9k/day", "match": pattern});
        let mut fields = setup()[section].get(name).unwrap_or(&new).as_object().unwrap().clone();
        fields.extend(
            file_edits().as_array().unwrap().choose(random).unwrap().as_object().unwrap().clone(),
        );
        fields.retain(|_, value| !value.is_null());
        file[section][name] = fields.into();
    }
    file
}

fn random_command(random: &mut StdRng) -> String {
    let (name, pattern) = *TARGETS.choose(random).unwrap();
    let (flag, setting) = (FLAGS.choose(random).unwrap(), SETTINGS.choose(random).unwrap());
    let kind = if pattern.is_some() { "template" } else { "resource" };
    match (random.random_range(0..4), pattern) {
        (0, None) => format!("resource create {name} --discard-usage --calendar 9k/week {flag}"),
        (0, Some(it)) => format!("template create {name} --match {it} --calendar 9k/week {flag}"),
        (1, None) => format!("resource delete {name} --discard-usage"),
        (1, Some(_)) => format!("template delete {name} --force --discard-usage"),
        (2, _) => format!("{kind} set {name} {flag}"),
        _ => format!("{kind} set {name} {setting}"),
    }
}

/// Returns true if the output announces a failure of this kind, for its budget or its resource.
fn announces(output: &Output, problem: &Value) -> bool {
    // The name of a template starts like the names that it matches.
    let subject = problem["budget"].as_str().or(problem["resource"].as_str()).unwrap();
    let subject = subject.split(':').next().unwrap();
    let (stream, words) = match problem["status"].as_u64().unwrap() {
        400 => (&output.stderr, "rejected if their load"),
        404 if problem["budget"].is_null() => (&output.stdout, ": deleted"),
        _ => (&output.stderr, "are rejected."),
    };
    text(stream).lines().any(|line| line.contains(subject) && line.contains(words))
}

/// Makes random edits to the setup, and returns the number of those that broke an acquire.
async fn run_seed(seed: u64) -> u64 {
    let (node, mut random) = (start().await, StdRng::seed_from_u64(seed));
    let (mut before, mut edits, mut breaking) = (failures(&node.client).await, Vec::new(), 0);
    assert!(before.iter().all(Option::is_none), "{before:?}");
    for _ in 0..8 {
        let outputs = if random.random_bool(0.4) {
            let file = random_file(&mut random);
            edits.push(file.to_string());
            apply(&node.client, &file).await.to_vec()
        } else {
            edits.push(random_command(&mut random));
            vec![cli(&node.client, edits.last().unwrap()).await]
        };
        let after = failures(&node.client).await;
        let worked = after.iter().zip(&before).filter(|(_, before)| before.is_none());
        let broken: Vec<_> = worked.filter_map(|(after, _)| after.as_ref()).collect();
        for output in &outputs {
            let silent = broken.iter().find(|problem| !announces(output, problem));
            assert!(silent.is_none(), "seed {seed}: {}\n{silent:?}\n{output:?}", edits.join("\n"));
        }
        breaking += u64::from(!broken.is_empty());
        before = after;
    }
    breaking
}

/// `RATEQUEUE_EDIT_SEEDS` sets the number of seeds.
#[tokio::test]
async fn a_random_edit_that_breaks_an_acquire_announces_it() {
    let seeds = std::env::var("RATEQUEUE_EDIT_SEEDS").map_or(10, |count| count.parse().unwrap());
    let mut breaking = 0;
    for seed in 0..seeds {
        breaking += run_seed(seed).await;
    }
    println!("{breaking} edits broke an acquire");
    assert!(breaking >= seeds, "{breaking}");
}

#[tokio::test]
async fn a_harmless_edit_prints_no_warning() {
    let node = start().await;
    for command in [
        "resource create tenant:pro1 --spend 50/month",
        "resource set tenant:other --create --spend 50/month",
        "resource set chat --rate 8k/1s --concurrency 9k --price input=2",
        "template set models --budget total",
        "resource set team:acme --concurrency 1",
    ] {
        assert_eq!(assert_stderr(&cli(&node.client, command).await, 0, &[]), "", "{command}");
        assert!(failures(&node.client).await.iter().all(Option::is_none), "{command}");
    }
    let deletion = cli(&node.client, "resource delete tenant:acme team:acme model:big").await;
    let notes = assert_stderr(&deletion, 0, &["override of tenant:acme"]);
    assert_eq!(notes.lines().count(), 1, "{notes}");
    assert!(failures(&node.client).await.iter().all(Option::is_none));
}

#[tokio::test]
async fn a_failed_budget_skips_only_the_definitions_that_depend_on_it() {
    let node = start().await;
    // The template lacks `placement: global`.
    let file = json!({
        "templates": {"orgs": {"match": "org:*", "calendar": "9k/day", "regional_copies": true}},
        "resources": {
            "org:acme": {"calendar": "99k/day"},
            "chat": {"rate": "9k/1s", "budgets": ["org:{lane}"]},
            "model:free": {"rate": "9k/1s", "shadow_budgets": ["org:{lane}"]},
        },
    });
    for output in apply(&node.client, &file).await {
        let summary = "3 of 4 could not be applied: template orgs, org:acme, chat";
        assert_stderr(
            &output,
            1,
            &["placement global", "skipped, because its budget org:*", summary],
        );
    }
    // A resource that has the budget already does not depend on one tenant's override.
    let mut file = setup();
    file["resources"]["tenant:acme"]["placement"] = json!("local");
    file["resources"]["chat"]["rate"] = json!("8k/1s");
    assert!(assert_exit(&apply(&node.client, &file).await[1], 1).contains("chat: changed"));
    assert!(failures(&node.client).await.iter().all(Option::is_none));
}

#[tokio::test]
async fn an_override_has_the_regional_copies_of_its_template_unless_it_says_otherwise() {
    let node = start().await;
    let client = &node.client;
    client.post("/v1/resources/tenant:instance/resume", json!({})).await.is(200);
    for (lane, definition, has_copies) in [
        ("new", json!({"spend": "50/month"}), true),
        ("instance", json!({"spend": "50/month"}), true),
        ("stored", json!({"spend": "50/month", "regional_copies": false}), false),
        ("stored", json!({"spend": "60/month"}), true),
    ] {
        let file = json!({"resources": {format!("tenant:{lane}"): definition}});
        for output in apply(client, &file).await {
            let warnings = assert_stderr(&output, 0, &[]);
            assert_eq!(warnings.contains("not have regional_copies"), !has_copies, "{output:?}");
        }
        assert!(assert_exit(&apply(client, &file).await[1], 0).contains("unchanged"), "{lane}");
        client.acquire("chat", json!({"lane": lane})).await.is(if has_copies { 200 } else { 404 });
    }
    // A sliding window cannot have copies.
    for output in apply(client, &json!({"resources": {"tenant:rolling": {"rate": "9/1s"}}})).await {
        assert_stderr(&output, 1, &["regional_copies"]);
    }
}

#[tokio::test]
async fn an_override_inherits_from_a_template_that_its_key_cannot_read() {
    let node = Node::with_keys().await;
    let client = &node.client;
    let limits = json!({"cap": {"kind": "rate", "quota": 9, "period": "day"}});
    client.define("t", json!({"match": "t:*", "limits": limits, "placement": "global", "regional_copies": true})).await;
    let scopes =
        ["read", "resources"].map(|action| json!({"action": action, "resources": ["t:a"]}));
    let key = client.post("/v1/keys", json!({"name": "a", "scopes": scopes})).await;
    for cap in ["50/day", "60/day"] {
        let file = json!({"resources": {"t:a": {"calendar": cap}}}).to_string();
        let args = ["resource", "apply", "--api-key", key.str("key"), "-"];
        assert_exit(&run_with_stdin(client, &args, &file).await, 0);
        assert_eq!(client.get("/v1/resources/t:a").await.body["regional_copies"], true);
    }
}
