//! The output of `ratequeue cluster status`.

use std::time::Duration;

use ratequeue_test_clock::simulate;
use serde_json::Value;

use crate::cluster::{Cluster, GLOBAL, REGION, assert_failure, assert_success, stdout};
use crate::harness::{eventually, run};

/// Splits each line of the output into cells.
fn rows_of(table: &str) -> Vec<Vec<&str>> {
    table.lines().map(|line| line.split_whitespace().collect()).collect()
}

/// Returns the first five columns, which do not change between runs.
fn stable_columns(rows: &[Vec<&str>]) -> Vec<String> {
    rows.iter().map(|row| row.iter().take(5).copied().collect::<Vec<_>>().join(" ")).collect()
}

/// Asserts that the output lists both groups, with all three nodes in each.
async fn assert_groups_and_nodes(cluster: &Cluster, table: &str) {
    let rows = rows_of(table);
    // Rows 1 and 2 describe the groups: GROUP, LEADER, TERM, VOTERS and more. From row 5, each
    // group has one row per node: NODE, REGION, HTTP, GROUP, HEALTH, ROLE, LEADER and more.
    // `first` is the row of the group's first node.
    for (nth, (group, first)) in [(REGION, 5), (GLOBAL, 8)].into_iter().enumerate() {
        let leader = cluster.leader_of(group).await;
        assert_eq!(
            (rows[1 + nth][0], rows[1 + nth][1], rows[1 + nth][3]),
            (group, &*leader.to_string(), "1,2,3"),
            "{table}"
        );
        for (nth, id) in (1..=3).enumerate() {
            let role = if id == leader { "leader" } else { "follower" };
            let (id, url, leader) = (id.to_string(), cluster.node(id).url(), leader.to_string());
            assert_eq!(
                rows[first + nth][..7],
                [&id, REGION, &url, group, "ok", role, &leader],
                "{table}"
            );
        }
    }
}

#[tokio::test]
async fn status_shows_every_node_and_fails_when_one_is_down() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let leader = cluster.leader().await;
    let table = assert_success(&cluster.cli(&["status"]).await);
    let rows = rows_of(&table);
    // The cells per line: a header and two groups, a blank line, then a header and three nodes in
    // each of the two groups.
    assert_eq!(
        rows.iter().map(Vec::len).collect::<Vec<_>>(),
        [6, 6, 6, 0, 12, 12, 12, 12, 12, 12, 12],
        "{table}"
    );
    assert_groups_and_nodes(&cluster, &table).await;

    // Any node's URL gives the same output as the cluster file.
    for id in 1..=3 {
        let url = cluster.node(id).url();
        let by_url = assert_success(&run(&["cluster", "status"], &[("RATEQUEUE_URL", &url)]).await);
        assert_eq!(stable_columns(&rows_of(&by_url)), stable_columns(&rows), "{by_url}");
    }

    let down = cluster.follower().await;
    cluster.node_mut(down).kill().await;
    let output = cluster.cli(&["status"]).await;
    assert_eq!(output.status.code(), Some(1));
    let table = stdout(&output);
    let column =
        |row: &str, cell: &str| row.find(cell).unwrap_or_else(|| panic!("{cell} in {row}"));
    let titles = table.lines().find(|line| line.starts_with("NODE")).unwrap();
    let row = table.lines().find(|line| line.starts_with(&format!("{down} "))).unwrap();
    assert_eq!(column(row, "down"), column(titles, "HEALTH"), "{table}");
    assert!(table.lines().all(|line| line.len() < 160), "a line is too long: {table}");
    assert!(table.contains(&format!(
        "node {down} is unreachable at {}: Connection refused",
        cluster.node(down).url()
    )));
    assert!(table.contains(&format!("cluster replace-node --id {down}")), "{table}");
    // List the dead node's URL first, so that the command must try the next one.
    let urls = cluster.urls([down, leader]);
    assert_failure(&run(&["cluster", "status", "--url", &urls], &[]).await, 1, &[]);
    assert_failure(
        &run(&["cluster", "status", "--url", &cluster.node(down).url()], &[]).await,
        1,
        &["cannot connect to any node", "refused"],
    );
    // The dead node may have led the global group.
    cluster.leader_of(GLOBAL).await;
    let output = cluster.cli(&["status", "--json"]).await;
    assert_eq!(output.status.code(), Some(1));
    let nodes: Value = serde_json::from_str(&stdout(&output)).unwrap();
    assert_eq!(nodes.as_array().unwrap().len(), 3);
    for node in nodes.as_array().unwrap() {
        let is_down = node["id"] == down;
        assert_eq!(
            (node["healthy"] == true, node["error"].is_string()),
            (!is_down, is_down),
            "{node}"
        );
        assert_eq!(node["view"]["groups"][REGION]["leader"] == leader, !is_down, "{node}");
    }
}

#[tokio::test]
async fn doctor_reports_a_lost_node() {
    simulate!();
    let mut cluster = Cluster::formed(3).await;
    let file = cluster.file.to_str().unwrap().to_owned();
    let doctor = ["doctor", "--cluster", &file];
    eventually("doctor reports no problem", || async {
        let output = run(&doctor, &[]).await;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let is_healthy = output.status.success() && !text.contains("BAD");
        is_healthy
            .then(|| assert!(text.contains("ok      nodes         3 of 3 reachable"), "{text}"))
    })
    .await;

    let lost = cluster.follower().await;
    cluster.node_mut(lost).kill().await;
    let output = run(&doctor, &[]).await;
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains(&format!("replace-node --id {lost}")), "{text}");
    assert!(text.contains("2 of 3 voters reachable"), "{text}");
}

/// Such a leader keeps sending heartbeats, with pauses, so the test takes several samples.
#[tokio::test]
async fn no_node_names_a_leader_that_has_lost_its_majority() {
    simulate!();
    let mut cluster = Cluster::formed(5).await;
    for group in [REGION, GLOBAL] {
        assert_success(&cluster.cli(&["transfer-leader", "--group", group, "--to", "1"]).await);
    }
    for id in 3..=5 {
        cluster.node_mut(id).kill().await;
    }
    let leaders = async |cluster: &Cluster| {
        let view = cluster.at(2).get("/v1/cluster").await.is(200).body.clone();
        [REGION, GLOBAL].map(|group| view["groups"][group]["leader"].as_u64())
    };
    eventually("the follower names no leader for 2 s", async || {
        for _ in 0..20 {
            (leaders(&cluster).await == [None; 2]).then_some(())?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Some(())
    })
    .await;

    let table = stdout(&cluster.cli(&["status"]).await);
    let rows = rows_of(&table);
    assert_eq!([&rows[1][..2], &rows[2][..2]], [[REGION, "-"], [GLOBAL, "-"]], "{table}");
    let backup = run(&["backup", "--to", "-"], &[("RATEQUEUE_URL", &cluster.node(2).url())]).await;
    assert_failure(&backup, 1, &["no quorum", "--data DIR"]);

    cluster.node_mut(3).start().await;
    let has_leaders = async || leaders(&cluster).await.iter().all(Option::is_some).then_some(());
    eventually("the follower names both leaders again", has_leaders).await;
}
