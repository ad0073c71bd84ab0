//! Definitions and requests for the tests of budgets, prices and daily usage.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ratequeue_api::path::segment;
use reqwest::Method;
use serde_json::{Value, json};

use super::http::{ApiResponse, Client};

const DAY_S: u64 = 86_400;

/// An hourly limit named `cap`.
pub fn cap(quota: u64, cost: &str) -> Value {
    json!({"cap": {"kind": "rate", "quota": quota, "window_ms": 3_600_000, "cost": cost}})
}

/// A limit named `cap` on the requests of a week, whose usage an edit must not discard.
pub fn weekly(quota: u64) -> Value {
    json!({"cap": {"kind": "rate", "quota": quota, "window_ms": 7 * 86_400_000, "cost": "one"}})
}

/// Prices of 2.50, 10 and 1.25 per million tokens, in millionths of the currency.
pub fn prices() -> Value {
    json!({"input": 2_500_000, "output": 10_000_000, "cache_read": 1_250_000})
}

/// Returns the time until the UTC day ends.
pub fn rest_of_day() -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Duration::from_secs(DAY_S - now.as_secs() % DAY_S)
}

/// Returns the UTC date. In the last minute of a day, it first waits for the next day to begin, so
/// that the date does not change during the test.
pub async fn stable_day() -> String {
    if let left @ ..60 = rest_of_day().as_secs() {
        tokio::time::sleep(Duration::from_secs(left + 2)).await;
    }
    today()
}

/// Returns the UTC date.
pub fn today() -> String {
    time::OffsetDateTime::now_utc().date().to_string()
}

impl Client {
    /// Creates a resource, or a template if the definition has a `match`.
    pub async fn define(&self, name: &str, body: Value) -> ApiResponse {
        let kind = if body["match"].is_null() { "resources" } else { "templates" };
        let path = format!("/v1/{kind}/{}", segment(name));
        self.send_with_retry(Method::PUT, &path, &[], Some(body)).await.is(201).clone()
    }

    /// Releases a lease with `report` as the request body, such as `{"used": 400}`.
    pub async fn release_with(&self, lease: &ApiResponse, report: Value) -> ApiResponse {
        let path = format!("/v1/leases/{}/release", lease.id());
        self.send_with_retry(Method::POST, &path, &[], Some(report)).await
    }

    /// Returns the usage of a budget's [`cap`].
    pub async fn cap_used(&self, budget: &str) -> u64 {
        let path = format!("/v1/resources/{}/usage", segment(budget));
        let usage = self.send_with_retry(Method::GET, &path, &[], None).await;
        usage.is(200).body["limits"]["cap"]["used"].as_u64().unwrap()
    }

    /// Returns all pages of daily usage.
    pub async fn daily_usage(&self, query: &str) -> Vec<Value> {
        let (mut rows, mut cursor) = (Vec::new(), String::new());
        loop {
            let path = format!("/v1/usage?{query}&cursor={}", segment(&cursor));
            let page = self.send_with_retry(Method::GET, &path, &[], None).await;
            assert!(page.is(200).body["unreachable"].is_null(), "{}", page.text);
            rows.extend_from_slice(page.body["items"].as_array().unwrap());
            let Some(next) = page.body["next_cursor"].as_str() else { return rows };
            cursor = next.to_owned();
        }
    }

    /// Returns a client with a new API key, which has one scope.
    pub async fn scoped(&self, action: &str, patterns: &[&str]) -> Self {
        let key = json!({"name": "scoped", "scopes": [{"action": action, "resources": patterns}]});
        self.with_key(self.post("/v1/keys", key).await.is(201).str("key"))
    }
}

impl ApiResponse {
    /// Asserts a success with one warning for each of these texts, in order.
    #[track_caller]
    pub fn warns(&self, texts: &[&str]) -> &Self {
        let found = self.body["warnings"].as_array().cloned().unwrap_or_default();
        let matches = found.iter().zip(texts).all(|(it, text)| it.as_str().unwrap().contains(text));
        let is_expected = self.is_success() && found.len() == texts.len() && matches;
        assert!(is_expected, "{}\nreturned {}", self.request, self.text);
        self
    }

    /// Asserts a problem response that names `budget` as the cause of the rejection.
    #[track_caller]
    pub fn assert_budget_problem(&self, budget: &str, status: u16, code: &str) -> &Self {
        assert_eq!(self.problem(status, code).assert_detail(&[budget]).str("budget"), budget);
        let retry_after =
            self.body["retry_after_ms"].as_u64().map(|ms| ms.div_ceil(1_000).to_string());
        assert_eq!(retry_after.is_some(), status == 429, "{}", self.text);
        assert_eq!(self.header("retry-after"), retry_after.as_deref());
        let is_listed = self.header("ratelimit").is_some_and(|header| header.contains(budget));
        assert_eq!(is_listed, ["limit-exceeded", "paused"].contains(&code), "{:?}", self.headers);
        assert!(!self.text.contains("wait_ms"), "{}", self.text);
        self
    }
}
