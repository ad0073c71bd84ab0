//! Tests of parsing configuration files in JSON, TOML and YAML.

use std::path::Path;

use ratequeue_api::Resource;
use serde_json::json;

use super::Format::{Json, Toml, Yaml};
use super::*;

/// Parses an invalid resource configuration, and returns the error message.
fn parse_error(text: &str, format: Format) -> String {
    Document::parse::<Resource>(text, format).unwrap_err().to_string()
}

#[test]
fn the_format_is_detected_from_the_extension_or_the_content() {
    for (name, text, format) in [
        // Without a known extension, the content decides. The name `-` is standard input.
        ("-", "{\"resources\":{}}", Json),
        ("-", "  [ {\"name\":\"a\"} ]", Json),
        ("-", "[]", Json),
        ("-", "[resources.a]", Toml),
        ("-", "[\"resources\".a]", Toml),
        ("-", "# note: text\n[resources.a]", Toml),
        ("-", "resources.\"user:a\".placement = 'eu'", Toml),
        ("-", "", Toml),
        ("-", "# a = 1\nresources:\n", Yaml),
        ("-", "---\nname: a", Yaml),
        ("LIMITS.JSON", "nonsense", Json),
        ("limits.json.txt", "{}", Json),
        ("limits.YML", "{a: 1}", Yaml),
        // A known extension takes precedence over the content.
        ("cluster.yaml", "name = 'a'", Yaml),
        ("limits.toml", "a: 1", Toml),
    ] {
        assert_eq!(Format::detect(Path::new(name), text), format, "{name}: {text}");
    }
}

#[test]
fn all_formats_accept_the_same_notations() {
    // The limit is named `no` to check that YAML reads the name as a string, not as `false`. Each
    // case writes the same quota and window differently. Top-level keys that start with `x-` are
    // ignored, and a null field has its default value.
    let expected = json!({"limits": {"no": {"kind": "rate", "quota": 2000, "window_ms": 90_000}}});
    for (format, text) in [
        (Toml, "[limits.no]\r\nkind = 'rate'\r\nquota = 2000.0\r\nwindow_ms = '1m30s'"),
        (Yaml, "queue:\nlimits:\n  no:\n    <<: {kind: rate}\n    quota: 2_000\n    window: 1.5m"),
        (Yaml, "x-a: &a rate\nlimits:\n  no:\n    kind: *a\n    quota: 2k\n    window_ms: 90,000"),
        (Toml, "x-note = 1\n[limits.no]\nkind = 'rate'\nquota = '2,000'\nwindow_ms = '90000'"),
        (Json, r#"{"limits":{"no":{"kind":"rate","quota":2e3,"window":"90 s"}},"lease":null}"#),
    ] {
        let config: Resource = Document::parse(text, format).unwrap();
        assert_eq!(json!(config), expected, "{text}");
    }
}

#[test]
fn an_error_names_its_line_and_cause() {
    for (format, text, expected_parts) in [
        (Toml, "[limits.a]\nkind = 'rate'\nqouta = 1", ["line 3", "limits.a.qouta", "`quota`"]),
        (Toml, "\n[limits.a]\nkind = 'rate'", ["line 2", "limits.a", "missing field `quota`"]),
        (Toml, "[limits.a]\nquota = 1\nquota = 2", ["line 3", "TOML", "quota is given twice"]),
        (Toml, "[limits.a]\nwindow = 60", ["line 2", "with a unit", "window_ms"]),
        (Toml, "[limits.a]\nwindow = '60'", ["line 2", "window", "\"60\""]),
        (Toml, "[limits.a]\nwindow_ms = '1M'", ["line 2", "window_ms", "\"1M\""]),
        (Toml, "[limits.a]\nx-note = 1", ["line 2", "x-note", "unknown field"]),
        (Toml, "[limits.a]\nwindow_ms = '365d'", ["line 2", "window_ms", "at most 31d"]),
        (Toml, "[limits.a]\nwindow = '1s'\nwindow_ms = 5", ["line 1", "duplicate", "window_ms"]),
        (Toml, "[limits.a]\nburst = nan", ["line 2", "NaN", "finite"]),
        (Toml, "\n[limits.a/b]", ["line 2", "TOML", "Quote a name"]),
        (Json, "{\"limits\":\n{\"a\":\n{\"quota\": 2.5}}}", ["line 3", "a.quota", "whole number"]),
        (Json, "{\"limits\":\n{\"a\":\n{\"quota\": 2,}}}", ["line 3", "JSON", "trailing comma"]),
        (Json, "{\"limits\":{\"a\":{},\n\"a\":{}}}", ["line 2", "JSON", "a is given twice"]),
        (Toml, "```toml\n[limits.a]", ["line 1", "TOML", "code fence"]),
        (Toml, "[limits.a]\nquota\u{a0}= 1", ["line 2", "TOML", "no-break"]),
        (Yaml, "limits:\n  a:\n    quota:\u{a0}1\n", ["limits.a", "Line 3", "no-break"]),
        (Yaml, "limits:\n  a:\u{a0}\n    quota: 1\n", ["YAML", "Line 2", "no-break"]),
        (Json, "{\n// note\n}", ["line 2", "JSON", "Comments"]),
        (Json, "{\"limits\":\n{\"a\":null}}", ["line 2", "limits.a", "null"]),
        (Yaml, "limits:\n  a:\n    quota: 90,00\n", ["line 3", "a.quota", "whole number"]),
        (Yaml, "limits:\n  a: {}\n  a: {}\n", ["line 3", "duplicate", "`a`"]),
        (Yaml, "lanes:\n  *: {weight: 2}\n", ["line 2", "alias", "Quote"]),
        (Yaml, "\nlimits: !include a.yaml\n", ["line 2", "YAML", "tag"]),
    ] {
        let error = parse_error(text, format);
        assert!(expected_parts.iter().all(|part| error.contains(part)), "{text}: {error}");
    }
}

#[test]
fn nesting_aliases_and_messages_are_bounded() {
    let list = "[".repeat(40) + &"]".repeat(40);
    for (format, text) in
        [(Json, list.clone()), (Toml, format!("a = {list}")), (Yaml, format!("a: {list}"))]
    {
        assert!(parse_error(&text, format).contains("more than 32 levels"), "{format:?}");
    }

    // Each YAML anchor refers twice to the previous one, so the last expands to 2^29 items.
    let doubling = (1..30).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let text = format!("a0: &a0 x\n{}", doubling.collect::<String>());
    let expanded = parse_error(&text, Yaml);
    assert!(expanded.contains("aliases may expand to 1000000 items"), "{expanded}");

    // An error that quotes a huge value with a newline is truncated, and stays on one line.
    let long = parse_error(&format!("[limits.a]\nkind = \"\\n{}\"", "x".repeat(200_000)), Toml);
    assert!(long.len() < 600 && long.ends_with("...") && !long.contains('\n'), "{long}");
}
