//! Files, flags and variables in the forms that users write them.

use std::fs;
use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use super::sharing::cli;
use super::{assert_exit, assert_stderr, node_with_one_slot, run_cli, run_with_stdin, text};
use crate::harness::{Client, Node, Start, TestDir, concurrency, run};

// The same resource `a` in each format.
const TOML_FILE: &str = "[resources.a.limits.tpm]\nkind = 'rate'\nquota = 900\nwindow_ms = 60000\n";
const YAML_FILE: &str =
    "resources:\n  a:\n    limits:\n      tpm: {kind: rate, quota: 900, window: 1m}\n";
const JSON_FILE: &str = r#"{"resources": {"a": {"limits": {"tpm": {"kind": "rate", "quota": 900, "window_ms": 6e4}}}}}"#;

/// Runs `resource apply` on a file or directory.
async fn apply(client: &Client, path: &Path, flags: &[&str]) -> Output {
    run_cli(client, &[&["resource", "apply", path.to_str().unwrap()], flags].concat()).await
}

/// Encodes `text` as UTF-16LE with a byte order mark.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[tokio::test]
async fn every_form_of_a_resource_file_gives_the_same_resource() {
    let (node, dir) = (Node::start().await, TestDir::new());
    assert_exit(&apply(&node.client, &dir.file("a.toml", TOML_FILE), &[]).await, 0);
    for (name, bytes) in [
        ("a.yaml", YAML_FILE.into()),
        ("a.YML", format!("---\n{YAML_FILE}---\n").replace('\n', "\r\n").into()),
        ("utf16.yaml", utf16(YAML_FILE)),
        ("bom.json", format!("\u{feff}{JSON_FILE}").into()),
        ("utf16.json", utf16(JSON_FILE)),
        ("LIMITS.JSON", JSON_FILE.into()),
        ("limits.json.txt", JSON_FILE.into()),
        ("limits.txt", YAML_FILE.into()),
        ("units.toml", TOML_FILE.replace("60000", "'1m'").replace("900", "900.0").into()),
    ] {
        let path = dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        assert_eq!(
            assert_exit(&apply(&node.client, &path, &[]).await, 0),
            "a: unchanged\n",
            "{name}"
        );
    }
}

#[tokio::test]
async fn an_invalid_resource_file_is_reported_with_its_cause_and_line() {
    let (node, dir) = (Node::start().await, TestDir::new());
    let slot = r#"{"kind": "concurrency", "quota": 1}"#;
    let duplicate_key =
        format!("{{\"name\": \"a\", \"limits\": {{\"s\": {slot},\n\"s\": {slot}}}}}");
    let trailing_comma = "[\n{\"name\": \"a\",\n\"limits\": {},}\n]";
    let dotted_name = TOML_FILE.replace(".a.", ".gpt-4.1.");
    for (name, bytes, expected) in [
        ("twice.json", duplicate_key.as_bytes(), &["line 2", "s is given twice"][..]),
        ("comma.json", trailing_comma.as_bytes(), &["line 3", "trailing comma"]),
        ("dotted.toml", dotted_name.as_bytes(), &["line 1", "[resources.\"gpt-4.1\"]"]),
        ("latin.toml", b"\n# f\xfcr alle\n", &["line 2", "UTF-8"]),
        ("alias.yaml", b"a: [*undefined]\n", &["line 1", "YAML"]),
        ("empty.yaml", b"# nothing\n", &["no resources"]),
    ] {
        let path = dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        assert_stderr(&apply(&node.client, &path, &[]).await, 2, &[&[name], expected].concat());
    }
}

#[tokio::test]
async fn applying_a_directory_skips_hidden_entries_and_other_file_types() {
    let (node, dir) = (Node::start().await, TestDir::new());
    // Mimic a mounted Kubernetes ConfigMap, whose files are symlinks into `..data`.
    for directory in ["..data", "sub"] {
        fs::create_dir(dir.path().join(directory)).unwrap();
    }
    dir.file("..data/a.toml", TOML_FILE);
    std::os::unix::fs::symlink("..data/a.toml", dir.path().join("a.toml")).unwrap();
    dir.file("b.YAML", &YAML_FILE.replace("  a:", "  b:"));
    dir.file("._a.toml", "\0\u{5}");
    dir.file(".#a.toml", "");
    dir.file(".gitignore", "");
    dir.file(".local.toml", TOML_FILE);
    dir.file("notes.txt", "");
    dir.file("none.yml", "resources: {}");

    let output = apply(&node.client, dir.path(), &[]).await;
    let warnings = assert_stderr(&output, 0, &["notes.txt: it is not a", "none.yml: defines no"]);
    assert_eq!(warnings.lines().count(), 2, "{warnings}");
    assert!(["a: created", "b: created"].iter().all(|line| text(&output.stdout).contains(line)));
}

#[tokio::test]
async fn applying_a_directory_skips_the_files_of_other_tools_and_no_others() {
    let (node, dir) = (Node::start().await, TestDir::new());
    dir.file("a.toml", TOML_FILE);
    // These files are skipped in a directory, but are an error if they are named directly.
    for (name, foreign) in [
        ("other.yaml", "configMapGenerator:\n- name: limits\n  files: [a.toml]\n"),
        ("other.yaml", "kind: Kustomization\nresources:\n- job.yaml\n"),
        ("other.yaml", "kind: Job\n---\nkind: ConfigMap\n"),
        ("other.yaml", "apiVersion: v2\nname: chart\n"),
        ("other.yaml", "{{- if .Values.enabled }}\nkind: Job\n{{- end }}\n"),
        ("other.yaml", "AWSTemplateFormatVersion: '2010-09-09'\nBucket: !Ref Name\n"),
        ("other.yaml", "- name: play\n  hosts: all\n"),
        ("values-eu.yaml", "image: app\nresources:\n  limits: {cpu: 1}\n  requests: {cpu: 1}\n"),
        ("package.json", r#"{"name": "app"}"#),
        ("pyproject.toml", "[project]\nname = 'app'\n"),
    ] {
        let file = dir.file(name, foreign);
        let output = apply(&node.client, dir.path(), &[]).await;
        assert_eq!(assert_stderr(&output, 0, &[]), "");
        assert!(text(&output.stdout).starts_with("a: "), "{foreign}");
        assert_stderr(&apply(&node.client, &file, &[]).await, 2, &[name]);
    }
    // These files may be resource files, so their errors must not be skipped.
    for invalid in [
        "resources:\n  b:\n    limts: {}\n",
        "resources:\n  b: {limits: {\n",
        "resources:\n- name: b\n  limits: {}\n",
        "templates:\n  b: {match: 1}\n",
        "limits: {}\n",
        "template:\n  b: {match: 'b:*', spend: 1/month}\n",
        "tenants: {match: 'b:*', spend: 1/month}\n",
        "kind: rate\nquota: 5\n",
        "apiVersion: v1\ntemplate:\n  b: {match: 'b:*'}\n",
        "Resources: !Ref Name\n",
        "# nothing\n",
        "- name: b\n  limits: 1\n",
        "- name: b\n  limits: {\n",
        "kind: Job\n---\nresources:\n  b: {limits: {}}\n",
    ] {
        dir.file("other.yaml", invalid);
        assert_stderr(&apply(&node.client, dir.path(), &[]).await, 2, &["other.yaml"]);
    }
}

#[tokio::test]
async fn a_file_in_a_subdirectory_is_an_error_unless_it_is_applied_too() {
    let (node, dir) = (Node::start().await, TestDir::new());
    dir.file("a.toml", TOML_FILE);
    for directory in ["eu/west", "chart", ".git"] {
        fs::create_dir_all(dir.path().join(directory)).unwrap();
    }
    dir.file("chart/Chart.yaml", "name: chart\n");
    dir.file("chart/README.md", "");
    dir.file(".git/a.toml", TOML_FILE);
    std::os::unix::fs::symlink("..", dir.path().join("eu/loop")).unwrap();
    let nested = dir.file("eu/west/b.json", &JSON_FILE.replace("\"a\"", "\"b\""));

    for flags in [&[][..], &["--check"]] {
        let output = apply(&node.client, dir.path(), flags).await;
        assert_stderr(&output, 2, &["eu/west/b.json", "subdirectory"]);
    }
    node.client.get("/v1/resources/a").await.is(404);
    for argument in [nested.parent().unwrap(), &nested] {
        let output = apply(&node.client, dir.path(), &[argument.to_str().unwrap()]).await;
        assert_eq!(assert_stderr(&output, 0, &[]), "");
    }
    node.client.get("/v1/resources/b").await.is(200);
}

#[tokio::test]
async fn a_key_that_would_not_take_effect_is_an_error() {
    let node = Node::start().await;
    let apply = async |keys: &str| {
        let file =
            format!("x-base: &base {{queue: {{max_wait: 5m}}}}\nresources:\n  z: {{{keys}}}");
        run_with_stdin(&node.client, &["resource", "apply", "-"], &file).await
    };
    let day = "{kind: rate, quota: 5, period: day, cost: one}";
    let cap = "{kind: rate, quota: 500M, period: month, cost: spend}";
    let window = "{kind: rate, quota: 5, window: 1s, cost: one}";
    for (keys, expected) in [
        ("<<: *base, rate: 5/s, max_wait: 2s".to_owned(), "z.max_wait: queue.max_wait_ms replaces"),
        ("rate: 5/s, fail_fast: false, queue: {fail_fast: true}".into(), "z.fail_fast: queue"),
        ("rate: 5/s, adaptive: true, feedback: {adaptive: false}".into(), "z.adaptive: feedback"),
        (format!("spend: 20/month, limits: {{spend_per_month: {cap}}}"), "z.spend: limits.spend_"),
        (format!("calendar: 9/day, limits: {{per_day: {day}}}"), "z.calendar: limits.per_day"),
        (format!("rate: 5/1m, limits: {{rate: {window}}}"), "z.rate: limits.rate"),
        (format!("rate: 5/s, burst: 9, limits: {{rate: {window}}}"), "z.burst: limits.rate"),
        (format!("preset: openai, rpm: 9, limits: {{rpm: {window}}}"), "z.rpm: limits.rpm"),
        (format!("time_zone: Asia/Tokyo, limits: {{d: {day}}}"), "time_zone has no effect"),
        (format!("time_zone: Asia/Tokyo, spend: 1/day, limits: {{d: {day}}}"), "d.time_zone: set"),
        ("rate: 5/s, concurrency: null".into(), "under `limits`"),
        ("rate: [10/1s, 100/1m]".into(), "under `limits`"),
    ] {
        assert_stderr(&apply(&keys).await, 2, &[expected]);
    }
    node.client.get("/v1/resources/z").await.is(404);

    // A field may repeat a key, or replace what a preset has chosen.
    for keys in [
        "<<: *base, rate: 5/s, max_wait: 300s".to_owned(),
        format!("rate: 5/s, limits: {{rate: {window}}}"),
        format!("<<: *base, preset: openai, tpm: 9k, limits: {{rpm: {window}}}"),
    ] {
        assert_exit(&apply(&keys).await, 0);
    }
    // The limit `d` is explicitly in UTC, and then it is stored that way.
    for day in [day.replace('}', ", time_zone: UTC}"), day.to_owned()] {
        let keys = format!("time_zone: Asia/Tokyo, spend: 1/day, limits: {{d: {day}}}");
        assert_exit(&apply(&keys).await, 0);
    }
}

#[tokio::test]
async fn a_dry_run_reports_the_same_result_as_the_real_run() {
    let (node, dir) = (node_with_one_slot().await, TestDir::new());
    let rate = |name: &str| json!({name: {"kind": "rate", "quota": 1}});
    // Only `good` is valid. `r` already exists with another placement.
    let resources = json!({
        "good": {"limits": concurrency(1)},
        "no-window": {"limits": rate("tpm")},
        "capitals": {"limits": rate("TPM")},
        "no-limits": {"limits": {}},
        "ttl": {"limits": concurrency(1), "lease": {"default_ttl_ms": 9, "max_ttl_ms": 1}},
        "mars": {"limits": concurrency(1), "placement": "mars"},
        "r": {"limits": concurrency(1), "placement": "global"},
        "..": {"limits": concurrency(1)},
    });
    let file = dir.file("all.json", &json!({"resources": resources}).to_string());
    let summary = "7 of 8 could not be applied: .., capitals, mars, no-limits, no-window, r, ttl";
    let expected = [summary, "limits.tpm.window_ms", "limits.TPM", "global", "placement-conflict"];

    let index_before = node.client.applied_index().await;
    let dry_run = apply(&node.client, &file, &["--dry-run"]).await;
    assert_stderr(&dry_run, 1, &expected);
    assert_eq!(node.client.applied_index().await, index_before);
    let real_run = apply(&node.client, &file, &[]).await;
    assert_stderr(&real_run, 1, &expected);
    assert_eq!(text(&dry_run.stdout).replace("would be ", ""), text(&real_run.stdout));
}

#[tokio::test]
async fn applying_many_resources_keeps_their_order_batches_writes_and_shows_progress() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("r100", concurrency(1)).await;
    client.create("r101", concurrency(2)).await;
    let names: Vec<String> = (0..200).map(|n| format!("r{n:03}")).collect();
    let file: Vec<Value> =
        names.iter().map(|name| json!({"name": name, "limits": concurrency(1)})).collect();

    let index_before = client.applied_index().await;
    let output =
        run_with_stdin(client, &["resource", "apply", "-"], &json!(file).to_string()).await;
    assert_stderr(&output, 0, &["20 of 200", "200 of 200"]);
    // 199 resources change (all but `r100`). Fewer log entries show that writes were batched.
    assert!(client.applied_index().await - index_before < 199);
    let printed = text(&output.stdout);
    let expected = names.iter().map(|name| match name.as_str() {
        "r100" => format!("{name}: unchanged"),
        "r101" => format!("{name}: changed"),
        _ => format!("{name}: created"),
    });
    assert!(printed.lines().filter(|line| !line.starts_with(' ')).eq(expected), "{printed}");
    let list = client.get("/v1/resources?limit=1000").await;
    assert_eq!(list.body["items"].as_array().unwrap().len(), 200);
}

#[tokio::test]
async fn oversized_input_files_are_rejected() {
    let dir = TestDir::new();
    let large = dir.path().join("large.toml");
    fs::File::create(&large).unwrap().set_len(1 << 30).unwrap();
    let (large, data) = (large.to_str().unwrap(), dir.path().join("data"));
    let dev = ["dev", "--http", "127.0.0.1:0", "--data", data.to_str().unwrap()];
    let proxy = ["proxy", "--upstream", "https://127.0.0.1:1", "--resource", "r"];
    let proxy = [&proxy[..], &["--listen", "127.0.0.1:0"]].concat();
    for (args, limit) in [
        (vec!["resource", "apply", large], "16 MiB"),
        (vec!["resource", "apply", "/dev/zero"], "64 MiB"),
        (vec!["cert", "ca", "--cluster", large], "1 MiB"),
        (vec!["resource", "list", "--ca", "/dev/zero"], "4 MiB"),
        (vec!["resource", "list", "--api-key", "@/dev/zero"], "16 KiB"),
        ([&dev[..], &["--auth", "--admin-key-file", large]].concat(), "16 KiB"),
        ([&proxy[..], &["--upstream-ca", large]].concat(), "4 MiB"),
    ] {
        assert_stderr(
            &run(&args, &[("RATEQUEUE_URL", "127.0.0.1:1")]).await,
            2,
            &["too large", limit],
        );
    }
}

#[tokio::test]
async fn a_cluster_file_may_be_yaml_in_utf16() {
    let dir = TestDir::new();
    let (file, certs) = (dir.path().join("cluster.yaml"), dir.path().join("certs"));
    let yaml = "name: demo\nregions:\n  eu:\n    nodes:\n    - {id: 7, http: 'a:1', peer: 'a:2'}\n";
    fs::write(&file, utf16(yaml)).unwrap();
    for kind in ["ca", "node"] {
        let args =
            ["cert", kind, "--cluster", file.to_str().unwrap(), "--dir", certs.to_str().unwrap()];
        assert_exit(&run(&args, &[]).await, 0);
    }
    assert!(certs.join("node-7.crt").exists());
}

#[tokio::test]
async fn an_api_key_is_trimmed_and_an_invalid_one_is_not_printed() {
    let dir = TestDir::new();
    let key = format!("rq_{}_{}", "1".repeat(16), "2".repeat(64));
    let file = dir.path().join("key");
    fs::write(&file, utf16(&format!("{key}\r\n"))).unwrap();
    let start = Start::dev().env("RATEQUEUE_AUTH", "on");
    let node = start.env("RATEQUEUE_ADMIN_KEY_FILE", file.to_str().unwrap()).run().await;

    let url = node.url();
    let show_key = async |key: &str| {
        run(&["key", "show"], &[("RATEQUEUE_URL", &url), ("RATEQUEUE_API_KEY", key)]).await
    };
    assert_exit(&show_key(&format!(" {key}\n")).await, 0);
    assert_exit(&show_key(&format!("@{}\n", file.display())).await, 0);
    // The key has 84 characters, so character 85 is the line break between the two copies.
    let error = assert_stderr(
        &show_key(&format!("{key}\n{key}")).await,
        2,
        &["character 85 of the API key"],
    );
    assert!(!error.contains("2222"), "{error}");
}

#[tokio::test]
async fn a_blank_environment_variable_is_ignored_and_an_invalid_one_is_reported() {
    let blank = ["CERTS", "AUTH", "LOG", "BASE_PATH", "CHECKPOINT_INTERVAL", "METRICS_PIN"];
    let start = Start::dev().env("RATEQUEUE_CORS_ORIGIN", "https://a.example, https://b.example\n");
    let start = blank.iter().fold(start, |start, name| start.env(&format!("RATEQUEUE_{name}"), ""));
    let node = start.run().await;

    let (url, address) = (node.url(), node.client.address());
    // The URL may lack its scheme, end in `/v1`, or have a trailing comma and newline.
    for url in [address, format!("{url}/v1"), format!("{url},\n")] {
        let blank = [("RATEQUEUE_CA", ""), ("RATEQUEUE_API_KEY", " "), ("RATEQUEUE_CLUSTER", "")];
        let env = [&blank[..], &[("RATEQUEUE_URL", &url)]].concat();
        assert_exit(&run(&["resource", "list"], &env).await, 0);
        assert_exit(&run(&["cluster", "status"], &env).await, 0);
    }
    let invalid = run(&["dev"], &[("RATEQUEUE_HTTP", "nowhere")]).await;
    assert_stderr(&invalid, 2, &["environment variable RATEQUEUE_HTTP"]);
}

#[tokio::test]
async fn flags_take_common_notations_and_reject_ambiguous_ones() {
    let node = Node::start().await;
    let client = &node.client;
    let create = ["resource", "create", "r", "--rate", "1,000 / 1h30m", "--max-wait", "2 min 5 s"];
    assert_exit(&run_cli(client, &create).await, 0);
    let resource = client.get("/v1/resources/r").await.body;
    let limit = &resource["limits"]["rate"];
    assert_eq!([&limit["quota"], &limit["window_ms"]], [1_000, 5_400_000]);
    assert_eq!(resource["queue"]["max_wait_ms"], 125_000);

    // `1M` could be a minute or a month. `1,5` and, below, `2.000` depend on the locale.
    for (flag, value, expected) in [
        ("--wait", "365d", "at most 31d"),
        ("--wait", "1M", "month"),
        ("--load", "1,5", "an integer"),
        ("--load", "a=1,a=2", "given twice"),
    ] {
        assert_stderr(
            &run_cli(client, &["acquire", "r", flag, value, "--", "true"]).await,
            64,
            &[expected],
        );
    }
    assert_stderr(
        &run_cli(client, &["resource", "set", "r", "rate.quota=2.000"]).await,
        2,
        &["quota"],
    );
}

#[tokio::test]
async fn control_and_bidirectional_characters_are_escaped() {
    let node = node_with_one_slot().await;
    let client = &node.client;
    // A color escape, a right-to-left override, and a newline that would forge a line of output.
    let name = "\x1b[31m\u{202e}x\nb: unchanged";
    client.granted("r", json!({"metadata": {"note": name}})).await;
    let limits = json!({name: concurrency(1)["slots"]});
    let file = json!({"resources": {name: {"limits": limits}, "a": {"limits": limits}}});
    for output in [
        run_with_stdin(client, &["resource", "apply", "-"], &file.to_string()).await,
        run_with_stdin(client, &["resource", "apply", "-"], &json!({name: 1}).to_string()).await,
        run_cli(client, &["lease", "release", name]).await,
        run_cli(client, &["lease", "list", "r"]).await,
        run_cli(client, &["lease", "list", "r", "--json"]).await,
    ] {
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(printed.contains("202e") && printed.contains("\\nb: unchanged"), "{printed}");
        assert!(!printed.contains(['\x1b', '\u{202e}']), "{printed:?}");
    }
}

#[tokio::test]
async fn a_resource_file_accepts_the_flags_of_resource_create_as_keys() {
    let node = Node::start().await;
    // Create each resource with flags. A file with the equivalent keys must then change nothing.
    for (name, flags, keys) in [
        ("a", "--preset openai --rpm 500 --tpm 90k", "preset: openai, rpm: 500, tpm: 90000"),
        ("b", "--preset anthropic --max-wait 5s", "preset: anthropic, queue: {max_wait: 5s}"),
        ("c", "--rate 5/s --load-rate 1.5M/1m", "rate: 5/s, load_rate: 1500k/1m"),
        (
            "d",
            "--calendar 9/day --calendar 2k/month --time-zone Asia/Tokyo --adaptive",
            "calendar: [9/day, 2000/month], time_zone: Asia/Tokyo, adaptive: true",
        ),
        (
            "e",
            "--preset groq --tpm 2M --concurrency 8 --lane x,max.tpm=45k",
            "preset: groq, tpm: 2M, lanes: {x: {max: {tpm: '45,000'}}},
              limits: {concurrency: {kind: concurrency, quota: 8}}",
        ),
    ] {
        cli(&node.client, &format!("resource create {name} {flags}")).await;
        let file = format!("x-base: &base {{{keys}}}\nresources: {{{name}: *base}}");
        let applied = run_with_stdin(&node.client, &["resource", "apply", "-"], &file).await;
        assert_eq!(assert_exit(&applied, 0), format!("{name}: unchanged\n"));
    }
    let lease = node.client.granted("c", json!({"load": 7})).await;
    assert_eq!(lease.body["charged"], json!({"rate": 1, "load_rate": 7}));
    assert!(cli(&node.client, "resource set c rate.quota=9k").await.contains("5 -> 9000"));

    cli(&node.client, "resource set a feedback.adaptive=false").await;
    for not_adaptive in ["adaptive: false", "feedback: {adaptive: false}"] {
        let file =
            format!("resources: {{a: {{preset: openai, rpm: 500, tpm: 90k, {not_adaptive}}}}}");
        let applied = run_with_stdin(&node.client, &["resource", "apply", "-"], &file).await;
        assert_eq!(assert_exit(&applied, 0), "a: unchanged\n");
    }

    let template = "templates: {t: {match: 'o/*', preset: openai}}";
    assert_exit(&run_with_stdin(&node.client, &["resource", "apply", "-"], template).await, 0);
    assert_eq!(node.client.get("/v1/templates/t").await.body["feedback"]["adaptive"], true);

    // Invalid keys, and parts of their error messages.
    for (keys, expected) in [
        ("preset: opnai", &["line 2", "unknown preset", "openai"][..]),
        ("tpm: 90k", &["tpm needs a preset"]),
        ("preset: openai, itpm: 5", &["does not take", "itpm"]),
        ("preset: openai, tpm: 2m", &["resources.z.tpm", "90k"]),
        ("preset: openai, tpm: 90,000", &["z.000", "a comma ends a value"]),
        ("preset: openai, tpm: null", &["z.tpm", "expected one value"]),
        ("preset: [openai]", &["z.preset", "expected one value"]),
        ("rate: 1/s, lanes: {a|b: {}, a%7Cb: {}}", &["lanes.a|b", "a%7Cb is the same lane"]),
        ("preset: openai, adaptive: false", &["must be adaptive"]),
        ("preset: openai, tmp: 5", &["unknown field `tmp`"]),
        ("preset: openai, limits: {tpm: {quota: 5}}", &["missing field `kind`"]),
    ] {
        let file = format!("resources:\n  z: {{{keys}}}");
        assert_stderr(
            &run_with_stdin(&node.client, &["resource", "apply", "-"], &file).await,
            2,
            expected,
        );
    }
}

#[tokio::test]
async fn a_dot_that_looks_like_a_thousands_separator_is_an_error_unless_the_value_is_stored() {
    let (node, dir) = (Node::start().await, TestDir::new());
    let error = "a: limits.tpm.quota: 900.000 is ambiguous. Write 900 or 900000";
    let formats = [("a.toml", TOML_FILE), ("a.yaml", YAML_FILE), ("a.json", JSON_FILE)];
    let apply_quota = async |name, file: &str, quota| {
        apply(&node.client, &dir.file(name, &file.replace("900", quota)), &[]).await
    };
    for (name, file) in formats {
        assert_stderr(&apply_quota(name, file, "900.000").await, 2, &[name, error]);
        assert_exit(&apply_quota(name, file, "900.0").await, 0);
        assert_eq!(assert_exit(&apply_quota(name, file, "900.000").await, 0), "a: unchanged\n");
        assert_exit(&apply_quota(name, file, "901").await, 0);
    }
    let keys =
        "resources:\n  b: {preset: openai, tpm: 900, rate: 1/s, burst: 900, price: {input: 900}}";
    assert_stderr(&apply_quota("b.yaml", keys, "90.000").await, 2, &["90.000 is ambiguous"]);
    for quota in ["90", "90.000"] {
        assert_exit(&apply_quota("b.yaml", keys, quota).await, 0);
    }
}

#[tokio::test]
async fn a_large_file_of_another_kind_is_rejected_before_it_is_parsed() {
    let (node, dir) = (Node::start().await, TestDir::new());
    let numbered_lines = |n, line: fn(usize) -> String| (0..n).map(line).collect::<String>();
    let resources = |n| {
        numbered_lines(n, |n| format!("[resources.r{n}.limits.s]\nkind='concurrency'\nquota=1\n"))
    };
    // The last case is the control: a small file is applied under the same memory limit.
    for (name, content, code, expected) in [
        ("export.txt", "1,2,3,4,5,6,7,8\n".repeat(1_048_000), 2, "line 1: invalid TOML"),
        ("few.toml", resources(100), 0, ""),
    ] {
        // Limit the address space to about 1 GB, and disable core dumps.
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", r#"ulimit -c 0 && ulimit -v 1000000 && exec "$@""#, "sh"]);
        shell.args([env!("CARGO_BIN_EXE_ratequeue"), "resource", "apply", "--url", &node.url()]);
        assert_stderr(
            &shell.arg(dir.file(name, &content)).output().await.unwrap(),
            code,
            &[expected],
        );
    }
}
