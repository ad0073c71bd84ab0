//! Checks the metrics table against the reference page, the Grafana dashboard and the alerts.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::table::{Kind, Metric, TABLE};

const TABLE_MARKER: &str = "<!-- From here to the end of the table: written by `make fix`. -->\n";

fn docs_path(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("docs").join(file)
}

/// Renders the table as it appears on the reference page.
fn markdown() -> String {
    let row = |metric: &Metric| {
        let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let Metric { name, unit, help, .. } = metric;
        let kind = format!("{:?}", metric.kind).to_lowercase();
        format!("| `{name}` | {kind} | {unit} | {} | {help} |\n", labels.join(", "))
    };
    let head = "| metric | kind | unit | labels | meaning |\n|---|---|---|---|---|\n";
    head.to_owned() + &TABLE.iter().map(row).collect::<String>()
}

#[test]
fn the_metrics_reference_matches_the_table() {
    let page = docs_path("reference/metrics.md");
    let actual = fs::read_to_string(&page).unwrap();
    let (before, rest) = actual.split_once(TABLE_MARKER).unwrap();
    // The table ends at the next blank line.
    let after = rest.find("\n\n").map_or("", |end| &rest[end + 1..]);
    let expected = format!("{before}{TABLE_MARKER}{}{after}", markdown());

    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&page, expected).unwrap();
    } else {
        assert!(
            actual == expected,
            "docs/reference/metrics.md does not match the metrics table: run make fix"
        );
    }
}

#[test]
fn metric_names_are_unique_and_follow_the_conventions() {
    let names: BTreeSet<&str> = TABLE.iter().map(|metric| metric.name).collect();
    assert_eq!(names.len(), TABLE.len());
    for metric in TABLE {
        let is_total = metric.name.ends_with("_total");
        assert_eq!(is_total, metric.kind == Kind::Counter, "{}", metric.name);
        let known_labels = [
            "resource",
            "limit",
            "lane",
            "dimension",
            "budget",
            "shadow",
            "cause",
            "template",
            "outcome",
            "bound",
            "lifetime",
            "reason",
            "group",
            "region",
            "version",
            "certificate",
            "kind",
            "priority",
        ];
        assert!(metric.labels.iter().all(|label| known_labels.contains(label)), "{}", metric.name);
    }
}

/// Returns every word in a text that looks like one of our metric names.
fn names_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("ratequeue_") || word.starts_with("process_")).collect()
}

#[test]
fn the_grafana_dashboard_and_the_alerts_use_only_existing_metrics() {
    let exported: BTreeSet<String> = TABLE
        .iter()
        .flat_map(|metric| match metric.kind {
            Kind::Histogram => {
                ["_bucket", "_sum", "_count"].map(|end| format!("{}{end}", metric.name)).to_vec()
            }
            Kind::Counter | Kind::Gauge => vec![metric.name.to_owned()],
        })
        .collect();

    for file in ["grafana/ratequeue.json", "prometheus/alerts.yml", "prometheus/alerts_test.yml"] {
        let text = fs::read_to_string(docs_path(file)).unwrap();
        let used = names_in(&text);
        assert!(used.len() > 5, "{file}: {used:?}");
        let unknown: Vec<_> = used.iter().filter(|name| !exported.contains(**name)).collect();
        assert!(unknown.is_empty(), "{file} uses {unknown:?}, which no node exports");
    }
}
