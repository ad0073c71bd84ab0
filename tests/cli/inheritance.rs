//! Overrides and plans: a command changes only what it names, and discards no usage unasked.

use std::process::Output;

use futures::future::join_all;
use ratequeue_test_clock::simulate;
use serde_json::{Value, json};

use super::sharing::{assert_contains, assert_fails, cli as ok};
use super::{assert_exit, assert_stderr, cli, run_with_stdin};
use crate::harness::{Client, Node};

const PRICES: &str = "input=1,output=2,cache_read=1";

/// Starts a node on which each tenant may spend 10 a month, or 500 with the plan `pro`.
async fn with_tenants() -> Node {
    let node = Node::start().await;
    ok(&node.client, "template create tenants --match tenant:* --spend 10/month").await;
    let plan = cli(&node.client, "template create pro --spend 500/month").await;
    assert_stderr(&plan, 0, &["pro has no --match, so it is a plan, which no name follows yet"]);
    node
}

async fn get(client: &Client, name: &str) -> Value {
    client.get(&format!("/v1/resources/{name}")).await.is(200).body.clone()
}

/// The quota and the usage of a limit, in whole currency.
async fn gauge(client: &Client, name: &str, limit: &str) -> (u64, u64) {
    let usage = client.get(&format!("/v1/resources/{name}/usage")).await;
    let amount = |field| usage.is(200).body["limits"][limit][field].as_u64().unwrap() / 1_000_000;
    (amount("quota"), amount("used"))
}

async fn apply(client: &Client, flags: &[&str], file: &Value) -> Output {
    run_with_stdin(client, &[&["resource", "apply", "-"], flags].concat(), &file.to_string()).await
}

/// Asserts that a dry run predicts the real one, and that nothing is left to change afterwards.
async fn converge(client: &Client, file: &Value) -> String {
    let before = ok(client, "resource list --json").await;
    let predicted = assert_exit(&apply(client, &["--dry-run"], file).await, 0);
    assert_eq!(ok(client, "resource list --json").await, before);
    let applied = assert_exit(&apply(client, &[], file).await, 0);
    let outcomes = |text: &str| {
        let lines = text.lines().filter(|line| !line.starts_with(' '));
        lines.map(|line| line.replace("would be ", "")).collect::<Vec<_>>()
    };
    assert_eq!(outcomes(&predicted), outcomes(&applied), "{predicted}\n{applied}");
    assert_exit(&apply(client, &["--check"], file).await, 0);
    applied
}

fn monthly(name: &str, quota: u64) -> Value {
    json!({name: {"kind": "rate", "period": "month", "cost": "spend", "quota": quota * 1_000_000}})
}

#[tokio::test]
async fn set_makes_only_the_named_fields_own() {
    let node = with_tenants().await;
    let client = &node.client;
    ok(client, "template create m --match m:* --preset openai --rpm 500 --tpm 9k --rate 9/1s")
        .await;
    // A burst comes with its algorithm.
    let bucket = json!(["limits.rpm.algorithm", "limits.rpm.quota", "limits.rpm.burst"]);
    for (name, flags, own) in [
        ("m:a", "--rpm 1000", bucket.clone()),
        ("m:b", "--rpm 500", bucket.clone()),
        ("m:c", "--rate 5/1s", json!(["limits.rate.quota", "limits.rate.window_ms"])),
        (
            "tenant:a",
            "--spend 50/month",
            json!(["limits.spend_per_month.quota", "limits.spend_per_month.period"]),
        ),
    ] {
        ok(client, &format!("resource set {name} --create {flags}")).await;
        assert_eq!(get(client, name).await["own"], own, "{flags}");
    }

    ok(client, &format!("template set m --tpm 20k --price {PRICES} --budget tenant:{{lane}}"))
        .await;
    let tuned = get(client, "m:a").await;
    assert_eq!(tuned["budgets"], json!(["tenant:{lane}"]));
    assert_eq!(
        [&tuned["limits"]["rpm"]["quota"], &tuned["limits"]["tpm"]["quota"]],
        [1000, 20_000]
    );
    let shown = ok(client, "resource get m:a").await;
    assert_contains(
        &shown,
        &["template m\n", "own fields limits.rpm.algorithm, limits.rpm.quota, limits.rpm.burst\n"],
    );

    // A preset's burst returns together with its quota.
    assert_contains(&ok(client, "resource set m:a --follow rpm.quota").await, &["1000 -> 500"]);
    assert_eq!(get(client, "m:a").await["own"], json!([]));
    assert_fails(client, "resource set m:b --follow rmp", 1, &["limits.rmp"]).await;
    assert_fails(client, "resource set m:b rmp=null", 1, &["no limit named \"rmp\""]).await;
    ok(client, "resource set m:b --follow *").await;
    assert_eq!(get(client, "m:b").await["own"], json!([]));
}

#[tokio::test]
async fn concurrent_commands_each_add_their_budget() {
    let node = with_tenants().await;
    let client = &node.client;
    ok(
        client,
        &format!("template create m --match m:* --rate 9/1s --price {PRICES} --budget tenant:a"),
    )
    .await;
    let lines = ["b", "c", "d"].map(|it| format!("resource set m:x --create --budget tenant:{it}"));
    join_all(lines.iter().map(|line| ok(client, line))).await;
    let mut budgets: Vec<String> =
        serde_json::from_value(get(client, "m:x").await["budgets"].take()).unwrap();
    budgets.sort();
    assert_eq!(budgets, ["tenant:a", "tenant:b", "tenant:c", "tenant:d"]);

    // A budget that the name inherits already makes no override.
    assert_eq!(ok(client, "resource set m:y --create --budget tenant:a").await, "m:y: unchanged\n");
    client.get("/v1/resources/m:y").await.is(404);
}

#[tokio::test]
async fn a_tenant_joins_and_leaves_a_plan_with_its_usage() {
    let node = with_tenants().await;
    let client = &node.client;
    let cap = async |name| gauge(client, name, "spend_per_month").await;
    ok(client, "resource set-usage tenant:a --create spend_per_month=7M").await;
    let joined = cli(client, "resource set tenant:a --plan pro").await;
    assert_eq!(assert_stderr(&joined, 0, &[]), "");
    ok(client, "resource create tenant:b --plan pro").await;
    ok(client, "template set pro --spend 600/month").await;
    assert_eq!([cap("tenant:a").await, cap("tenant:b").await], [(600, 7), (600, 0)]);
    assert_contains(
        &ok(client, "resource get tenant:a").await,
        &["plan pro\n", "own fields none\n"],
    );
    assert_contains(&ok(client, "template get pro").await, &["members 2\n"]);
    let members = ok(client, "resource list --template pro").await;
    assert_contains(&members, &["TEMPLATE PLAN\n", "tenant:a ", "tenant:b ", " tenants pro\n"]);

    let file = json!({"templates": {
        "tenants": {"match": "tenant:*", "spend": "10/month"}, "pro": {"spend": "600/month"},
    }});
    assert_eq!(assert_stderr(&apply(client, &["--check"], &file).await, 0, &[]), "");
    ok(client, "resource set tenant:a plan=null --spend 20/month").await;
    assert_stderr(&apply(client, &["--check"], &file).await, 1, &["no file defines: tenant:a\n"]);

    let hidden = cli(client, "resource set tenant:a --plan pro").await;
    let remedy = "resource set tenant:a --follow limits.spend_per_month";
    assert_stderr(&hidden, 0, &["keeps its own limits.spend_per_month.quota", remedy]);
    assert_eq!(cap("tenant:a").await, (20, 7));
    ok(client, remedy).await;
    assert_eq!(cap("tenant:a").await, (600, 7));
    assert_fails(client, "resource set tenant:a --plan por", 1, &["por"]).await;
    assert_fails(client, "resource list --template por", 1, &["template por not found"]).await;
}

#[tokio::test]
async fn a_missing_instance_is_changed_only_on_request() {
    let node = with_tenants().await;
    let client = &node.client;
    for name in ["tenant:acMe-1", "tenant:Acorn"] {
        ok(client, &format!("resource set-usage {name} --create spend_per_month=1M")).await;
    }
    let commands = [
        ("pause", ""),
        ("resume", ""),
        ("set", " --spend 1/month"),
        ("set", " --plan pro"),
        ("set-usage", " spend_per_month=0.50"),
    ];
    for (nth, (command, rest)) in commands.into_iter().enumerate() {
        let line = |name: &str| format!("resource {command} {name}{rest}");
        assert_fails(client, &line("tenant:ACme-1"), 1, &["Did you mean tenant:acMe-1?", "idle"])
            .await;
        let unlike = assert_stderr(&cli(client, &line("tenant:acme")).await, 1, &["add --create"]);
        assert!(!unlike.contains("Did you mean"), "{unlike}");
        ok(client, &line("tenant:acMe-1")).await;
        ok(client, &line(&format!("tenant:new{nth} --create"))).await;
    }
    for name in ["tenant:ACme-1", "tenant:acme"] {
        client.get(&format!("/v1/resources/{name}")).await.is(404);
    }
}

#[tokio::test]
async fn a_tenant_that_a_region_has_just_charged_exists() {
    simulate!();
    let node = Node::start().await;
    let client = &node.client;
    ok(
        client,
        "template create t --match t:* --calendar 9/day --placement global --regional-copies",
    )
    .await;
    ok(client, "resource create r --rate 99/1s --budget t:{lane}").await;
    for lane in ["a", "b", "c"] {
        client.granted("r", json!({"lane": lane})).await;
        ok(client, &format!("resource pause t:{lane}")).await;
    }
    assert_fails(client, "resource pause t:d", 1, &["add --create"]).await;
}

#[tokio::test]
async fn each_command_discards_usage_only_on_request() {
    let node = with_tenants().await;
    let client = &node.client;
    let weekly = json!({"templates": {"tenants": {"match": "tenant:*", "spend": "10/week"}}});
    let weekly = node.test_dir().file("weekly.json", &weekly.to_string());
    for line in [
        "resource set tenant:a spend_per_month.period=week",
        "resource create tenant:a --spend 5/day",
        "resource delete tenant:a",
        "template set tenants spend_per_month.period=week",
        &format!("resource apply {}", weekly.display()),
        "template delete tenants",
    ] {
        cli(client, "template delete tenants --discard-usage").await;
        cli(client, "resource delete tenant:a").await;
        ok(client, "template create tenants --match tenant:* --spend 10/month").await;
        ok(client, "resource set-usage tenant:a --create spend_per_month=7M").await;
        for flags in ["", " --dry-run"] {
            let lost = ["spend_per_month=7.00", "--discard-usage"];
            assert_fails(client, &format!("{line}{flags}"), 1, &lost).await;
        }
        assert_contains(
            &ok(client, &format!("{line} --discard-usage --dry-run")).await,
            &["would be"],
        );
        assert_eq!(gauge(client, "tenant:a", "spend_per_month").await, (10, 7), "{line}");
        ok(client, &format!("{line} --discard-usage")).await;
    }
}

#[tokio::test]
async fn a_dry_run_resolves_definitions_against_the_templates_of_the_same_run() {
    let node = Node::start().await;
    let client = &node.client;
    let mut file = json!({
        "templates": {
            "tenants": {"match": "tenant:*", "spend": "0.01/month", "placement": "global", "regional_copies": true},
            "pro": {"spend": "500/month", "placement": "global"},
            "m": {"match": "m:*", "rate": "9/1s", "price": PRICES, "budget": "tenant:{lane}"},
            "small": {"match": "m:small*", "lanes": {"a": {"max": {"rate": 2}}}},
        },
        "resources": {
            "tenant:a": {"plan": "pro"},
            "tenant:b": {"usage_days": 3},
            "m:embed": {"price": "input=1"},
            "m:small1": {"budget": []},
        },
    });
    for flags in [&["--dry-run"][..], &[]] {
        assert_eq!(assert_stderr(&apply(client, flags, &file).await, 0, &[]), "");
    }
    assert_eq!(get(client, "m:small1").await["budgets"], json!([]));
    assert_eq!(get(client, "m:embed").await["budgets"], json!(["tenant:{lane}"]));

    // A name whose own fields stay is unchanged, and one may use a limit that its template only gains.
    file["templates"]["m"]["concurrency"] = json!(5);
    file["resources"]["m:small1"]["lanes"] = json!({"b": {"max": {"concurrency": 1}}});
    assert_contains(&converge(client, &file).await, &["m:embed: unchanged", "m:small1: changed"]);

    file["templates"]["m"]["concurrency"] = json!(6);
    file["templates"]["free"] = json!({"rate": "1/1s", "placement": "global"});
    file["resources"]["m:typo"] = json!({"lanes": {"b": {"max": {"slots": 1}}}});
    file["resources"]["m:far"] = json!({"plan": "free"});
    file["resources"]["m:unknown"] = json!({"plan": "fere"});
    file["resources"]["m:cheap"] = json!({"prices": {"input": 3}});
    for flags in [&["--dry-run"][..], &[]] {
        let summary = "could not be applied: m:cheap, m:far, m:typo, m:unknown";
        assert_stderr(&apply(client, flags, &file).await, 1, &[summary]);
    }
}

#[tokio::test]
async fn a_template_and_its_overrides_rename_a_limit_in_one_run() {
    let node = Node::start().await;
    let client = &node.client;
    let file = |limit: &str, in_lane: &str| {
        json!({
            "templates": {"t": {"match": "t:*", "limits": monthly(limit, 10)}},
            "resources": {
                "t:a": {"lanes": {"x": {"max": {in_lane: 2_000_000}}}},
                "t:b": {"usage_days": 3},
            },
        })
    };
    converge(client, &file("cap", "cap")).await;
    ok(client, "resource set-usage t:a cap=7M").await;
    let stored = async || ok(client, "resource list --json").await;
    let settings = |list: String| {
        let items: Vec<Value> = serde_json::from_str(&list).unwrap();
        items.iter().map(|it| json!([it["own"], it["checksum"]])).collect::<Vec<_>>()
    };

    // The override is not renamed, or another one is in the way. Nothing stays half changed.
    let before = stored().await;
    for flags in [&["--dry-run"][..], &[]] {
        assert_stderr(&apply(client, flags, &file("monthly", "cap")).await, 1, &["t:a follows"]);
    }
    assert_eq!(stored().await, before);
    ok(client, "resource set t:z --create cap.quota=20M").await;
    let before = stored().await;
    assert_stderr(&apply(client, &[], &file("monthly", "monthly")).await, 1, &["t:z follows"]);
    assert_eq!(settings(stored().await), settings(before));
    ok(client, "resource delete t:z").await;

    let applied = converge(client, &file("monthly", "monthly")).await;
    assert_contains(&applied, &["t:a: changed", "t:b: unchanged"]);
    assert_eq!(gauge(client, "t:a", "monthly").await, (10, 7));
    ok(client, "template set t monthly.quota=30M").await;
    assert_eq!(gauge(client, "t:a", "monthly").await, (30, 7));
}

#[tokio::test]
async fn an_export_keeps_templates_plans_and_inheritance() {
    let (old, new) = (with_tenants().await, Node::start().await);
    for line in [
        "resource set tenant:own --create --spend 50/month",
        "resource set tenant:member --create --plan pro",
        "resource pause tenant:instance --create",
    ] {
        ok(&old.client, line).await;
    }
    let export: Value =
        serde_json::from_str(&ok(&old.client, "resource list --json").await).unwrap();
    assert!(!converge(&old.client, &export).await.contains(": changed"));
    converge(&new.client, &export).await;
    let instance =
        serde_json::from_str(&ok(&old.client, "resource get tenant:instance --json").await)
            .unwrap();
    for node in [&old, &new] {
        assert_eq!(converge(&node.client, &instance).await, "tenant:instance: unchanged\n");
    }
    new.client.get("/v1/resources/tenant:instance").await.is(404);

    ok(&new.client, "template set tenants --spend 2/day").await;
    ok(&new.client, "template set pro --spend 600/month").await;
    assert_eq!(gauge(&new.client, "tenant:own", "spend_per_month").await, (50, 0));
    assert_eq!(gauge(&new.client, "tenant:own", "spend_per_day").await, (2, 0));
    assert_eq!(gauge(&new.client, "tenant:member", "spend_per_month").await, (600, 0));

    // Both lists have the templates.
    let mut line = "resource apply --check".to_owned();
    for kind in ["resource", "template"] {
        let list = ok(&old.client, &format!("{kind} list --json")).await;
        line += &format!(" {}", old.test_dir().file(&format!("{kind}.json"), &list).display());
    }
    ok(&old.client, &line).await;
}

#[tokio::test]
async fn copy_usage_copies_the_plan_and_the_own_fields() {
    let node = with_tenants().await;
    let client = &node.client;
    for line in [
        "template create caps --match cap:* --spend 20/month --spend 3/day --placement global --regional-copies",
        "template create pro-global --spend 700/month --placement global",
        "template create near --match near:* --spend 30/month",
        "resource set tenant:own --create --spend 50/month",
        "resource set tenant:member --create --plan pro",
        "resource set-usage tenant:member spend_per_month=90M",
        "resource copy-usage tenant:* near:*",
    ] {
        ok(client, line).await;
    }
    assert_eq!(gauge(client, "near:member", "spend_per_month").await, (500, 90));

    assert_fails(client, "resource copy-usage tenant:* cap:*", 1, &["--plan OLD=NEW", "1 of 2"])
        .await;
    ok(client, "resource copy-usage tenant:* cap:* --plan pro=pro-global").await;
    assert_eq!(gauge(client, "cap:member", "spend_per_month").await, (700, 90));
    assert_eq!(get(client, "cap:member").await["own"], json!([]));
    assert_eq!(get(client, "cap:own").await["own"], get(client, "tenant:own").await["own"]);
    assert_eq!(gauge(client, "cap:own", "spend_per_day").await, (3, 0));
}

#[tokio::test]
async fn a_key_that_may_only_read_detects_drift() {
    let node = Node::with_keys().await;
    let file = |cap: &str| {
        json!({
            "templates": {"t": {"match": "t:*", "spend": "10/month"}},
            "resources": {"t:a": {"spend": cap}, "t:b": {"usage_days": 3}},
        })
    };
    let mut keys = Vec::new();
    for actions in [&["read"][..], &["read", "resources"]] {
        let scopes =
            Vec::from_iter(actions.iter().map(|it| json!({"action": it, "resources": ["*"]})));
        let key = node
            .client
            .post("/v1/keys", json!({"name": actions.join("-"), "scopes": scopes}))
            .await;
        keys.push(key.str("key").to_owned());
    }
    assert_exit(&apply(&node.client, &["--api-key", &keys[1]], &file("50/month")).await, 0);
    let check = ["--check", "--api-key", &keys[0]];
    assert_exit(&apply(&node.client, &check, &file("50/month")).await, 0);
    assert_stderr(&apply(&node.client, &check, &file("60/month")).await, 1, &["would change: 1"]);
}
