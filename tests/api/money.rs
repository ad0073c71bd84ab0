//! Money as currency or millionths, and the amounts and prices that are rejected as mistakes.

use serde_json::{Value, json};

use crate::harness::{Client, Node, concurrency};

const OWN: &str = "/v1/resources/own";
const TENANTS: &str = "/v1/templates/tenants";

fn cap(quota: impl Into<Value>) -> Value {
    let quota = quota.into();
    json!({"spend_per_month": {"kind": "rate", "quota": quota, "period": "month", "cost": "spend"}})
}

fn quota(quota: impl Into<Value>) -> Value {
    json!({"limits": {"spend_per_month": {"quota": quota.into()}}})
}

fn priced(prices: Value) -> Value {
    json!({"limits": concurrency(1), "prices": prices})
}

async fn define_tenants(client: &Client, quota: &str) {
    client.define("tenants", json!({"match": "tenant:*", "limits": cap(quota)})).await.warns(&[]);
}

#[tokio::test]
async fn every_field_of_money_takes_currency() {
    let node = Node::start().await;
    let client = &node.client;
    let balance = json!({
        "kind": "rate", "algorithm": "token_bucket", "cost": "spend", "window_ms": 2_678_400_000_u64,
        "quota": "10.00", "burst": "12.5",
    });
    let lanes = json!({"a.b": {"max": {"balance": "2.50"}, "reserve": {"balance": "1.875"}}});
    let put = client.define("own", json!({"limits": {"balance": balance}, "lanes": lanes})).await;
    let (limit, lane) = (&put.body["limits"]["balance"], &put.body["lanes"]["a.b"]);
    assert_eq!([&limit["quota"], &limit["burst"]], [10_000_000, 12_500_000]);
    assert_eq!([&lane["max"]["balance"], &lane["reserve"]["balance"]], [2_500_000, 1_875_000]);

    let patch = json!({"lanes": {"a.b": {"max": {"balance": "3.0"}}}});
    assert_eq!(client.patch(OWN, patch).await.body["lanes"]["a.b"]["max"]["balance"], 3_000_000);
    let model = client.define("model", priced(json!({"input": "0.0001", "one": "0.00"}))).await;
    assert_eq!(model.body["prices"], json!({"input": 100, "one": 0}));

    define_tenants(client, "100.00").await;
    let used = json!({"used": {"spend_per_month": "42.50"}});
    let usage = client.post("/v1/resources/tenant:a/usage", used).await;
    assert_eq!(usage.is(200).body["limits"]["spend_per_month"]["used"], 42_500_000);
}

#[tokio::test]
async fn other_strings_and_currency_in_other_fields_are_rejected() {
    let node = Node::start().await;
    let client = &node.client;
    let rpm = json!({"kind": "rate", "quota": 9_000_000, "window_ms": 60_000});
    let limits = json!({"rpm": rpm, "spend_per_month": cap(5_000_000)["spend_per_month"]});
    let before = client.define("own", json!({"limits": limits})).await;

    for text in ["5", "5M", "1.5M", "90.000", "1.500", "0.0000001", "2,50", "-2.50", "0.00", "."] {
        client.patch(OWN, quota(text)).await.is(400).assert_detail(&["spend_per_month.quota"]);
    }
    client.patch(OWN, quota(2.5)).await.is(400).assert_detail(&["quote it"]);
    client.patch(OWN, json!({"usage_days": "2.0"})).await.is(400);
    let not_money = ["Only a limit whose cost is spend"];
    for patch in [
        json!({"limits": {"rpm": {"quota": "2.50"}}}),
        json!({"lanes": {"a": {"max": {"rpm": "2.50"}}}}),
        json!({"limits": {"spend_per_month": {"quota": "2.50", "cost": "one"}}}),
    ] {
        client.patch(OWN, patch).await.is(422).assert_detail(&not_money);
    }
    // A put that omits the cost resets it.
    let limits = json!({"spend_per_month": {"kind": "rate", "quota": "2.50", "period": "month"}});
    client.put(OWN, json!({"limits": limits})).await.is(422).assert_detail(&not_money);
    let used = json!({"used": {"rpm": "2.50"}});
    client.post(&format!("{OWN}/usage"), used).await.is(400).assert_detail(&not_money);
    assert_eq!(client.get(OWN).await.body["version"], before.body["version"]);
}

#[tokio::test]
async fn a_new_integer_that_looks_like_currency_is_rejected() {
    let node = Node::start().await;
    let client = &node.client;
    let both = ["For 500.00, write 500000000", "write \"0.0005\""];
    client.put(OWN, json!({"limits": cap(500)})).await.is(422).assert_detail(&both);
    client.put(OWN, priced(json!({"input": 500}))).await.is(422).assert_detail(&both);
    let template = json!({"match": "tenant:*", "limits": cap(500)});
    client.put(TENANTS, template).await.is(422).assert_detail(&both);

    define_tenants(client, "100.00").await;
    for path in ["/v1/resources/tenant:a", TENANTS] {
        client.patch(path, quota(99_999)).await.is(422);
        client.patch(path, quota(100_000)).await.is(200);
    }
    client.define("model", priced(json!({"input": 1_000}))).await;
    client.patch("/v1/resources/model", json!({"prices": {"input": 999}})).await.is(422);
    for (used, status) in [(99_999, 400), (100_000, 200), (1, 400), (0, 200)] {
        let used = json!({"used": {"spend_per_month": used}});
        client.post("/v1/resources/tenant:b/usage", used).await.is(status);
    }
    client.patch("/v1/resources/missing", quota(5)).await.is(404);
}

#[tokio::test]
async fn a_small_amount_that_applies_already_is_accepted() {
    let node = Node::start().await;
    let client = &node.client;
    define_tenants(client, "0.0005").await;
    client.define("own", priced(json!({"input": "0.000003"}))).await;
    for path in [OWN, TENANTS] {
        client.put(path, client.get(path).await.body).await.is(200).warns(&[]);
    }
    client.define("tenant:a", json!({"limits": cap(500)})).await;
    client.define("pro", json!({"match": "tenant:pro:*", "limits": cap(500)})).await;
    client.patch("/v1/resources/tenant:b", quota(500)).await.is(200);
    client.patch("/v1/resources/tenant:b", quota(501)).await.is(422);
    for (used, status) in [(json!("0.0003"), 200), (json!(300), 200), (json!(301), 400)] {
        let used = json!({"used": {"spend_per_month": used}});
        client.post("/v1/resources/tenant:c/usage", used).await.is(status);
    }
}

#[tokio::test]
async fn the_prices_that_result_from_a_change_need_cache_read() {
    let node = Node::start().await;
    let client = &node.client;
    let advice = ["need cache_read", "With the input price"];
    let two = json!({"input": "3.00", "output": "15.00"});
    client.put(OWN, priced(two.clone())).await.is(422).assert_detail(&advice);

    let mut models = priced(json!({"input": "3.00"}));
    models["match"] = json!("model:*");
    client.define("models", models).await;
    for path in ["/v1/resources/model:a", "/v1/templates/models"] {
        let patch = async |prices: Value| client.patch(path, json!({"prices": prices})).await;
        patch(json!({"output": "15.00"})).await.is(422).assert_detail(&advice);
        patch(json!({"output": "15.00", "cache_read": 0})).await.is(200);
        patch(two.clone()).await.is(200);
        patch(json!({"cache_read": null})).await.is(422);
        patch(json!({"cache_read": null, "output": null})).await.is(200);
    }
}

#[tokio::test]
async fn a_new_input_price_does_not_inherit_the_prices_of_cached_tokens() {
    let node = Node::start().await;
    let client = &node.client;
    let mut models = priced(
        json!({"input": "3.00", "output": "15.00", "cache_read": "0.30", "cache_write": "3.75"}),
    );
    models["match"] = json!("model:*");
    client.define("models", models).await;
    let patch =
        async |prices| client.patch("/v1/resources/model:a", json!({"prices": prices})).await;
    patch(json!({"input": "0.25"})).await.is(422).assert_detail(&["cache_read and cache_write"]);
    patch(json!({"output": "1.25"})).await.is(200);
    patch(json!({"input": "0.25", "cache_read": "0.03"})).await.is(422);
    patch(json!({"input": "0.25", "cache_read": "0.03", "cache_write": "0.30"})).await.is(200);
    patch(json!({"input": "0.20"})).await.is(200);
    let gained = json!({"prices": {"input": "2.00", "cache_write_1h": "4.00"}});
    client.patch("/v1/templates/models", gained).await.is(200);
    let prices = client.get("/v1/resources/model:a").await.body["prices"].take();
    assert_eq!((prices.get("cache_write_1h"), &prices["cache_write"]), (None, &json!(300_000)));

    let path = "/v1/resources/model:a";
    client.patch(path, json!({"follow": ["prices.cache_read"]})).await.is(422);
    let mut read = client.patch(path, json!({"follow": ["prices.input"]})).await.body;
    assert_eq!(
        (&read["own"], &read["prices"]["cache_write"]),
        (&json!(["prices.output"]), &json!(3_750_000))
    );
    read["prices"]["input"] = json!("9.00");
    client.put(path, read).await.is(422).assert_detail(&["prices.cache_read", "Change it too"]);

    // Repeating the template's input price loses none of its other prices.
    let same = client.patch("/v1/resources/model:b", json!({"prices": {"input": "2.00"}})).await;
    assert_eq!(same.is(200).body["prices"]["cache_write_1h"], 4_000_000);
}
