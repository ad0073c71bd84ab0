//! `ratequeue resource`: applying files, and getting, listing and deleting resources.

use serde_json::{Value, json};

use super::{assert_exit, assert_stderr, run_cli, run_with_stdin, text};
use crate::harness::{Node, TestDir, concurrency, rate};

/// A resource file that defines `openai` and `plain`.
pub const FILE: &str = "
[resources.openai.limits.tpm]
kind = 'rate'
algorithm = 'token_bucket'
quota = 90000
window_ms = 60000

[resources.openai.limits.slots]
kind = 'concurrency'
quota = 20

[resources.plain]
queue = { max_waiting = 5 }
limits.rpm = { kind = 'rate', quota = 60, window_ms = 60000 }
";

#[tokio::test]
async fn resource_apply_creates_and_updates_resources_from_a_file() {
    let node = Node::start().await;
    let client = &node.client;
    let file = node.test_dir().file("limits.toml", FILE);
    let path = file.to_str().unwrap();
    let dry_run =
        assert_exit(&run_cli(client, &["resource", "apply", "-f", path, "--dry-run"]).await, 0);
    assert!(
        dry_run.contains("openai: would be created") && dry_run.contains("plain: would be created"),
        "{dry_run}"
    );
    assert!(dry_run.contains("  limits.tpm.quota: 90000\n"), "{dry_run}");
    // The output omits defaults that the file does not set.
    assert!(
        !dry_run.contains("->") && !dry_run.contains("cost") && !dry_run.contains("lease"),
        "{dry_run}"
    );
    client.get("/v1/resources/openai").await.problem(404, "resource-not-found");

    let applied = assert_exit(&run_cli(client, &["resource", "apply", "-f", path]).await, 0);
    assert!(applied.contains("openai: created") && applied.contains("plain: created"), "{applied}");
    let plain = client.get("/v1/resources/plain").await;
    assert_eq!(
        plain.is(200).body["queue"],
        json!({"max_waiting": 5, "max_wait_ms": 600_000, "claim_ms": 5000})
    );

    let index = client.applied_index().await;
    let again = assert_exit(&run_cli(client, &["resource", "apply", "-f", path]).await, 0);
    assert_eq!(again, "openai: unchanged\nplain: unchanged\n");
    assert_eq!(client.applied_index().await, index, "an unchanged file must add no log entry");

    node.test_dir()
        .file("limits.toml", &FILE.replace("90000", "120000").replace("max_waiting = 5", ""));
    let dry_run =
        assert_exit(&run_cli(client, &["resource", "apply", "-f", path, "--dry-run"]).await, 0);
    let expected = [
        "openai: would be changed",
        "  limits.tpm.quota: 90000 -> 120000",
        "plain: would be changed",
        "  queue.max_waiting: 5 -> 10000",
    ];
    assert_eq!(dry_run.lines().collect::<Vec<_>>(), expected);
    assert_eq!(client.applied_index().await, index);
    let changed = assert_exit(&run_cli(client, &["resource", "apply", "-f", path]).await, 0);
    assert!(changed.contains("openai: changed") && !changed.contains("would"), "{changed}");
    assert_eq!(client.get("/v1/resources/openai").await.body["limits"]["tpm"]["quota"], 120_000);
}

#[tokio::test]
async fn resource_apply_accepts_a_directory() {
    let node = Node::start().await;
    let client = &node.client;
    let dir = TestDir::new();
    let dir_path = dir.path().to_str().unwrap();
    // An empty directory is an error.
    assert_exit(&run_cli(client, &["resource", "apply", "-f", dir_path]).await, 2);
    dir.file("a.toml", FILE);

    dir.file(
        "b.json",
        &json!({"resources": {"from-json": {"limits": concurrency(3)}}}).to_string(),
    );

    dir.file("notes.txt", "not looked at");
    let applied = assert_exit(&run_cli(client, &["resource", "apply", "-f", dir_path]).await, 0);
    for name in ["openai", "plain", "from-json"] {
        assert!(applied.contains(&format!("{name}: created")), "{applied}");
        client.get(&format!("/v1/resources/{name}")).await.is(200);
    }

    // A file that repeats a name or has an unknown key stops the run before any write.
    for (name, content, expected) in [
        ("c.toml", "[resources.openai]\nlimits = {}\n", &["c.toml", "openai", "another file"][..]),
        (
            "c.toml",
            "[resources.x.limits.a]\nkind = 'rate'\nqouta = 5\n",
            &["c.toml", "line 3", "qouta", "quota"],
        ),
        ("c.toml", "[resource.x]\n", &["c.toml", "resource", "resources"]),
    ] {
        dir.file(name, content);
        let index = client.applied_index().await;
        let output = run_cli(client, &["resource", "apply", "-f", dir_path]).await;
        assert_exit(&output, 2);
        for part in expected {
            assert!(text(&output.stderr).contains(part), "{part}: {}", text(&output.stderr));
        }
        assert_eq!(client.applied_index().await, index, "an invalid file must add no log entry");
    }

    // A resource without limits parses, but is rejected: it must have 1 to 16 limits.
    dir.file("c.toml", "[resources.bad]\nlimits = {}\n");
    let output = run_cli(client, &["resource", "apply", "-f", dir_path]).await;
    assert_exit(&output, 1);

    assert!(
        text(&output.stderr).contains("bad: ") && text(&output.stderr).contains("1 to 16"),
        "{output:?}"
    );
}

#[tokio::test]
async fn resource_apply_continues_after_an_invalid_resource_and_summarizes() {
    let node = Node::start().await;
    let client = &node.client;
    let bad = "[resources.aa]\nlimits = {}\n[resources.zz]\nplacement = 'mars'\nlimits = {}\n";
    let file = node.test_dir().file("limits.toml", &format!("{bad}{FILE}"));
    let output = run_cli(client, &["resource", "apply", file.to_str().unwrap()]).await;
    assert_stderr(&output, 1, &["aa: ", "1 to 16", "zz: ", "2 of 4 could not be applied: aa, zz"]);
    assert!(
        text(&output.stdout).contains("openai: created")
            && text(&output.stdout).contains("plain: created")
    );
    client.get("/v1/resources/plain").await.is(200);
}

#[tokio::test]
async fn resource_apply_reads_standard_input_as_toml_and_as_json() {
    let node = Node::start().await;
    let client = &node.client;
    for args in [&["resource", "apply", "-f", "-"][..], &["resource", "apply", "-"]] {
        let applied = assert_exit(&run_with_stdin(client, args, FILE).await, 0);
        assert!(applied.contains("plain: "), "{applied}");
    }

    let json = json!({"resources": {"j": {"limits": concurrency(3)}}}).to_string();
    assert!(
        assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], &json).await, 0)
            .contains("j: created")
    );

    assert_stderr(
        &run_with_stdin(client, &["resource", "apply", "-"], "[resource.x]").await,
        2,
        &["standard input", "`resources`"],
    );
    assert_stderr(&run_cli(client, &["resource", "apply"]).await, 2, &["FILE"]);
}

#[tokio::test]
async fn the_json_output_of_get_and_list_can_be_applied() {
    let node = Node::start().await;
    let client = &node.client;
    assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], FILE).await, 0);
    let before = client.get("/v1/resources").await.body["items"].clone();
    let list = assert_exit(&run_cli(client, &["resource", "list", "--json"]).await, 0);
    let single = assert_exit(&run_cli(client, &["resource", "get", "openai", "--json"]).await, 0);

    let unchanged = "openai: unchanged\nplain: unchanged\n";
    assert_eq!(
        assert_exit(&run_with_stdin(client, &["resource", "apply", "-"], &list).await, 0),
        unchanged
    );
    assert_exit(&run_cli(client, &["resource", "delete", "openai", "plain"]).await, 0);
    assert!(
        assert_exit(&run_with_stdin(client, &["resource", "apply", "-f", "-"], &single).await, 0)
            .starts_with("openai: created\n")
    );
    let file = node.test_dir().file("all.json", &list);
    let applied =
        assert_exit(&run_cli(client, &["resource", "apply", file.to_str().unwrap()]).await, 0);
    assert!(applied.starts_with("openai: unchanged\nplain: created\n"), "{applied}");

    let without_versions = |list: &Value| {
        let mut list = list.clone();
        for item in list.as_array_mut().unwrap() {
            let item = item.as_object_mut().unwrap();
            item.retain(|field, _| !matches!(field.as_str(), "version" | "effective_index"));
        }
        list
    };
    assert_eq!(
        without_versions(&client.get("/v1/resources").await.body["items"]),
        without_versions(&before)
    );

    let duplicated = format!("[{single},{single}]");
    assert_stderr(
        &run_with_stdin(client, &["resource", "apply", "-"], &duplicated).await,
        2,
        &["openai is defined twice"],
    );
    let negative_quota = single.replace("\"quota\": 20", "\"quota\": -1");
    assert_stderr(
        &run_with_stdin(client, &["resource", "apply", "-"], &negative_quota).await,
        2,
        &["openai: ", "-1"],
    );
}

#[tokio::test]
async fn resource_apply_rejects_oversized_directories_and_duplicate_names() {
    let node = Node::start().await;
    let client = &node.client;
    let dir = TestDir::new();
    for number in 0..=10_000 {
        dir.file(&format!("{number}.txt"), "");
    }
    dir.file("last.toml", FILE);
    let output = run_cli(client, &["resource", "apply", "-f", dir.path().to_str().unwrap()]).await;
    assert_exit(&output, 2);
    assert!(text(&output.stderr).contains("more than 10000 entries"), "{}", text(&output.stderr));

    let limits = concurrency(1);
    let duplicated =
        format!(r#"{{"resources":{{"a":{{"limits":{limits}}},"a":{{"limits":{limits}}}}}}}"#);
    let file = dir.file("twice.json", &duplicated);
    let output = run_cli(client, &["resource", "apply", "-f", file.to_str().unwrap()]).await;
    assert_exit(&output, 2);
    assert!(text(&output.stderr).contains("a is given twice"), "{}", text(&output.stderr));
    assert_eq!(client.get("/v1/resources").await.body["items"], json!([]));
}

#[tokio::test]
async fn resource_get_list_and_delete() {
    let node = Node::start().await;
    let client = &node.client;
    client.create("b", rate(60, 60000)).await;
    client.create("a", concurrency(5)).await;
    let table = assert_exit(&run_cli(client, &["resource", "list"]).await, 0);
    let rows: Vec<Vec<&str>> =
        table.lines().map(|line| line.split_whitespace().collect()).collect();
    let header = "RESOURCE PLACEMENT VERSION LIMIT KIND ALGORITHM QUOTA WINDOW BURST COST TRUE-UP";
    assert_eq!(rows[0].join(" "), header);
    assert_eq!(rows[1].join(" "), "a local 1 slots concurrency - 5 - - one -");
    assert_eq!(rows[2].join(" "), "b local 1 tpm rate sliding_window 60 1m - load both");
    assert_eq!(rows.len(), 3);

    let list: Value = serde_json::from_str(&assert_exit(
        &run_cli(client, &["resource", "list", "--json"]).await,
        0,
    ))
    .unwrap();
    assert_eq!(list, client.get("/v1/resources").await.body["items"]);
    let single: Value = serde_json::from_str(&assert_exit(
        &run_cli(client, &["resource", "get", "a", "--json"]).await,
        0,
    ))
    .unwrap();
    assert_eq!(single, client.get("/v1/resources/a").await.body);

    let missing = run_cli(client, &["resource", "get", "none"]).await;
    assert_exit(&missing, 1);
    assert!(text(&missing.stderr).contains("none"));
    assert_eq!(
        assert_exit(&run_cli(client, &["resource", "delete", "a", "b"]).await, 0),
        "a: deleted\nb: deleted\n"
    );
    assert_eq!(client.get("/v1/resources").await.body["items"], json!([]));
    assert_exit(&run_cli(client, &["resource", "delete", "a"]).await, 1);
    let list = assert_exit(&run_cli(client, &["resource", "list", "--json"]).await, 0);
    assert_eq!(list.trim(), "[]");
}

#[tokio::test]
async fn more_resources_than_fit_on_a_page_are_listed() {
    let node = Node::start().await;
    let client = &node.client;
    let mut creating = tokio::task::JoinSet::new();
    // The CLI reads pages of 500 items.
    for n in 0..601 {
        let client = client.clone();
        creating
            .spawn(async move { drop(client.create(&format!("r{n:04}"), concurrency(1)).await) });
    }
    creating.join_all().await;
    let list = assert_exit(&run_cli(client, &["resource", "list", "--json"]).await, 0);
    let list: Vec<Value> = serde_json::from_str(&list).unwrap();
    assert_eq!(list.len(), 601);
    assert_eq!(list[600]["name"], "r0600");
}
