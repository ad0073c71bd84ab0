//! A group stays at the feature level that all its members support.

use crate::common::hub::Cluster;
use crate::common::*;
use ratequeue_limiter::{Command, LEVEL_MAX, RegionRestore};
use ratequeue_raft::SubmitError;
use ratequeue_test_clock::simulate;

#[tokio::test]
async fn a_command_of_a_higher_level_is_rejected_until_the_last_member_supports_it() {
    simulate!();
    let command = Command::RecordRestore(RegionRestore::of_cluster(1, 2).unwrap().into());
    let cluster = Cluster::start_at_level(3, NodeSetup::default(), command.level() - 1).await;
    let leader = cluster.leader().await;
    let [upgraded, old] = cluster.followers(leader)[..] else { panic!("not two followers") };
    cluster.network.set_level(upgraded, LEVEL_MAX);

    for node in cluster.nodes() {
        let rejected = cluster.group(node).submit(command.clone()).await;
        let Err(SubmitError::FeatureNotEnabled { behind }) = rejected else {
            panic!("node {node}: {rejected:?}")
        };
        assert_eq!(behind, Some(old), "node {node}");
    }

    cluster.network.set_level(old, LEVEL_MAX);
    let is_raised = || (cluster.group(leader).level() == LEVEL_MAX).then_some(());
    eventually("the level is raised", is_raised).await;
    cluster.submit(command).await.outcome.unwrap();
}
