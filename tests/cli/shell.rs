//! Help, exit codes, completions, and a server's start-up messages.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

use super::{assert_exit, assert_stderr, text};
use crate::harness::{Client, Node, Start, Terminal, TestDir, concurrency, run};

#[tokio::test]
async fn every_command_has_help() {
    let main_help = assert_exit(&run(&["--help"], &[]).await, 0);
    let mut commands =
        vec![vec!["resource", "apply"], vec!["resource", "get"], vec!["resource", "list"]];
    commands.extend([
        vec!["resource", "create"],
        vec!["resource", "set"],
        vec!["resource", "pause"],
        vec!["resource", "resume"],
        vec!["resource", "usage"],
        vec!["resource", "set-usage"],
        vec!["resource", "delete"],
        vec!["template", "create"],
        vec!["template", "set"],
        vec!["template", "get"],
        vec!["template", "list"],
        vec!["template", "delete"],
        vec!["lease", "list"],
        vec!["lease", "get"],
        vec!["lease", "release"],
    ]);

    // Skip the continuation lines of long descriptions, which are indented further.
    let names: Vec<&str> = main_help
        .lines()
        .skip_while(|line| *line != "Commands:")
        .skip(1)
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.strip_prefix("  ")?.split_once(' ').map(|(name, _)| name))
        .filter(|name| !name.is_empty())
        .collect();

    for name in ["dev", "node", "resource", "stats", "lease", "acquire", "completions", "openapi"] {
        assert!(names.contains(&name), "{name} is missing from {main_help}");
    }

    commands.extend(names.into_iter().filter(|name| *name != "help").map(|name| vec![name]));
    for mut args in commands {
        args.push("--help");
        let help = assert_exit(&run(&args, &[]).await, 0);
        assert!(help.contains("Usage: ratequeue") && help.lines().count() > 3, "{args:?}: {help}");
    }

    assert!(assert_exit(&run(&["--version"], &[]).await, 0).starts_with("ratequeue "));
    let without_args = run(&[], &[]).await;
    assert_exit(&without_args, 2);
    assert!(text(&without_args.stderr).contains("Usage"), "{}", text(&without_args.stderr));

    // An API key in the environment is not shown.
    let help =
        assert_exit(&run(&["acquire", "--help"], &[("RATEQUEUE_API_KEY", "hidden")]).await, 0);
    assert!(help.contains("RATEQUEUE_API_KEY") && !help.contains("hidden"), "{help}");
}

#[tokio::test]
async fn prints_completions_and_the_openapi_document() {
    for shell in ["bash", "zsh", "fish"] {
        let script = assert_exit(&run(&["completions", shell], &[]).await, 0);
        assert!(
            script.contains("ratequeue") && script.contains("RATEQUEUE_COMPLETE"),
            "{shell}: {script}"
        );
    }
    let documented =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/openapi.json"));
    let description = assert_exit(&run(&["openapi"], &[]).await, 0);
    let is_same = description == documented.unwrap();
    assert!(is_same, "docs/openapi.json is out of date: run make fix");
}

/// The help and the documentation must describe each code in the same words.
#[tokio::test]
async fn exit_codes_are_in_the_help_and_in_the_documentation() {
    let documented = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/exit-codes.md"),
    )
    .unwrap();

    for (args, code_count) in [(&["--help"][..], 4), (&["acquire", "--help"], 11)] {
        let help = assert_exit(&run(args, &[]).await, 0);
        let (_, table) = help.split_once("Exit codes:\n").unwrap();
        let rows: Vec<(&str, &str)> =
            table.lines().map_while(|line| line.strip_prefix("  ")?.split_once("  ")).collect();
        assert_eq!(rows.len(), code_count, "{help}");
        for (code, meaning) in rows {
            let row = format!("| {} | {} |", code.trim(), meaning.trim());
            assert!(documented.contains(&row), "docs/reference/exit-codes.md lacks {row}");
        }
    }

    let help = assert_exit(&run(&["acquire", "--help"], &[]).await, 0);
    assert!(
        help.contains("RATEQUEUE_LEASE_ID") && help.contains("RATEQUEUE_FENCING_TOKEN"),
        "{help}"
    );
}

/// Types into an interactive bash, because readline decides how a word is split and replaced.
#[tokio::test]
async fn bash_completes_commands_flags_and_resource_names() {
    let mut node = Node::start().await;
    for name in ["openai:gpt-4o", "other", "a[0]", "me@eu", "k=v1"] {
        node.client.create(&ratequeue_api::path::segment(name), concurrency(1)).await;
    }
    let binary = Path::new(env!("CARGO_BIN_EXE_ratequeue"));
    let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let startup = "source <(ratequeue completions bash); PS1='ready> '; show() { echo \"[$*]\"; }";
    let startup = node.test_dir().file("bashrc", startup);
    // An unquoted a[0] would expand to this file.
    node.test_dir().file("a0", "");
    let mut bash = Command::new("setsid");
    bash.args(["--ctty", "bash", "--rcfile"]).arg(startup).current_dir(node.test_dir().path());
    bash.env("PATH", path).env("RATEQUEUE_URL", node.url()).env("HISTFILE", "").kill_on_drop(true);
    let mut terminal = Terminal::run(bash, 120, 60);
    terminal.shows("ready>").await;

    let mut assert_completes = async |typed: &str, completed: &str| {
        // Press Tab to complete. Then press Ctrl-A and prefix the line with `show`, which prints
        // the completed arguments instead of running them.
        terminal.press(&format!("ratequeue {typed}\t\x01show \r"));
        terminal.shows(&format!("[ratequeue {completed}]")).await;
    };
    assert_completes("reso", "resource").await;
    assert_completes("resource get --js", "resource get --json").await;
    assert_completes("acquire ope", "acquire openai:gpt-4o").await;
    assert_completes("stats openai:g", "stats openai:gpt-4o").await;
    assert_completes("lease list openai:", "lease list openai:gpt-4o").await;
    assert_completes("resource get a", "resource get a[0]").await;
    assert_completes("resource set a\\[", "resource set a[0]").await;
    assert_completes("resource pause 'a[", "resource pause a[0]").await;
    assert_completes("resource delete me@e", "resource delete me@eu").await;
    assert_completes("stats me@eu k=v", "stats me@eu k=v1").await;

    // Without a node, Tab leaves the word unchanged.
    node.kill().await;
    assert_completes("acquire oth", "acquire oth").await;
}

#[tokio::test]
async fn rejects_a_misspelled_log_filter() {
    let dir = TestDir::new();
    let data = dir.path().join("data");
    for filter in ["inof", "foo", "warn,bar"] {
        let args = ["dev", "--http", "127.0.0.1:0", "--data", data.to_str().unwrap()];
        let output = run(&args, &[("RATEQUEUE_LOG", filter)]).await;
        assert_stderr(&output, 2, &["RATEQUEUE_LOG", filter, "is not a log level", "TARGET=LEVEL"]);
    }
}

#[tokio::test]
async fn an_insecure_server_warns_and_prints_a_usable_url() {
    let dir = TestDir::new();
    let data = dir.path().join("data");
    let stderr = dir.path().join("stderr");
    let mut command = super::ratequeue_command();
    command.args(["dev", "--insecure", "--auth=off", "--http", "0.0.0.0:0", "--data"]).arg(&data);
    command.stdout(std::process::Stdio::piped()).stderr(std::fs::File::create(&stderr).unwrap());
    let mut child = command.spawn().unwrap();
    let mut lines =
        tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(child.stdout.take().unwrap()));
    let line = tokio::time::timeout(Duration::from_secs(30), lines.next_line())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    let url = line.split(' ').find(|word| word.starts_with("http://127.0.0.1:")).expect(&line);
    let view = Client::new(url.trim_end_matches(',').to_owned()).get("/v1/cluster").await;
    assert_eq!(view.body["insecure"], serde_json::json!(["http"]));
    let log = std::fs::read_to_string(&stderr).unwrap();
    assert!(
        ["WARN", "is open", "no API keys", "plain text"].iter().all(|part| log.contains(part)),
        "{log}"
    );
    child.kill().await.unwrap();

    // A server with the default settings does not warn.
    let node = Start::dev().run().await;
    assert!(!node.stderr().contains("is open"), "{}", node.stderr());
}
