//! Copies the groups of a running cluster.

use futures::StreamExt;
use ratequeue_api::cluster::Role;
use ratequeue_raft::BackupFrame;

use super::destination::Destination;
use super::omit_region;
use super::writer::{Summary, Writer};
use crate::auth::keyring::unix_ms;
use crate::backup::{Manifest, Splitter};
use crate::cli::cluster::{NodeReport, Target, check_authenticated};
use crate::cli::failed;
use crate::cluster::advice::WHOLE_RESTORE;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Backs up the selected cluster.
pub async fn back_up(
    target: &Target,
    destination: Destination,
    allow_partial: bool,
) -> Result<Summary, Failed> {
    let nodes = target.nodes().await?;
    let polled = nodes.poll().await?;
    check_authenticated(&polled)?;
    let mut views = polled.iter().filter_map(|polled| polled.view.as_ref().ok());
    let Some((view, cluster_id)) = views.find_map(|view| Some((view, view.cluster_id.as_ref()?)))
    else {
        let text = "no cluster to back up: no bootstrapped node is reachable. To back up stopped \
                    nodes, pass their data directories with --data";
        return Err(Failed::new(Exit::Unavailable, text));
    };

    let regions = nodes.regions();
    if let Some(missing) = view.regions.keys().find(|region| !regions.contains(region.as_str())) {
        let text = format!(
            "region {missing} is missing from the cluster file: update the file, or use --url"
        );
        return Err(Failed::new(Exit::Usage, text));
    }
    if let Some(why) = unavailable(&polled, GLOBAL) {
        let text =
            format!("{}. If a majority of its voters is lost for good, {WHOLE_RESTORE}", why.text);
        return Err(Failed::new(why.exit, text));
    }

    // The manifest comes first in the file, so the regions to leave out are chosen now. Without
    // `allow_partial`, a region that is electing a leader is worth trying.
    let mut manifest = Manifest::new(&view.name, cluster_id, unix_ms(), Vec::new());
    for region in regions {
        let is_decided = allow_partial || members(&polled, region).is_empty();
        match unavailable(&polled, region).filter(|_| is_decided) {
            None => manifest.groups.push(region.to_owned()),
            Some(why) => {
                omit_region(region, why, allow_partial)?;
                manifest.missing_regions.push(region.to_owned());
            }
        }
    }
    // Copy the global group last, so that its catalog says which of the copied resources still
    // exist.
    manifest.groups.push(GLOBAL.to_owned());

    let mut writer = Writer::create(destination, manifest.clone())?;
    for group in &manifest.groups {
        copy(&polled, group, &mut writer).await?;
    }
    writer.finish()
}

/// Returns the reachable members of a group, followers first, because they are less busy.
fn members<'a>(polled: &'a [NodeReport], group: &str) -> Vec<&'a NodeReport> {
    let mut members: Vec<_> = polled.iter().filter(|node| node.has_voters(group)).collect();
    members.sort_by_key(|node| node.group(group).is_some_and(|view| view.role == Role::Leader));
    members
}

/// Returns the reason why a group cannot be copied, as far as its members' status shows it.
fn unavailable(polled: &[NodeReport], group: &str) -> Option<Failed> {
    let members = members(polled, group);
    let views = || members.iter().filter_map(|node| node.group(group));
    let Some(voters) = views().next().map(|view| &view.voters) else {
        return Some(not_copied(group, "none of its nodes is reachable"));
    };
    let reachable = members.iter().filter(|node| voters.contains(&node.node.id)).count();
    // A reachable majority elects a leader soon.
    if views().any(|view| view.leader.is_some()) || reachable * 2 > voters.len() {
        return None;
    }
    let why = format!("it has no quorum, with {reachable} of {} voters reachable", voters.len());
    Some(not_copied(group, &why))
}

fn not_copied(group: &str, why: &str) -> Failed {
    Failed::new(Exit::Unavailable, format!("group {group} could not be copied: {why}"))
}

/// Appends a group's state, from the first node that delivers all of it.
async fn copy(polled: &[NodeReport], group: &str, writer: &mut Writer) -> Result<(), Failed> {
    let mut why = String::new();
    for member in members(polled, group) {
        let start = writer.position();
        match copy_from(member, group, writer).await {
            Ok(()) => return Ok(()),
            Err(CopyError::Write(failed)) => return Err(failed),
            Err(error) => why = format!("node {}: {error}", member.node.id),
        }
        if !writer.rewind(start)? {
            why += ". The output is incomplete: discard it and retry";
            break;
        }
    }
    if unavailable(polled, group).is_some() {
        why += ". To leave this region out, add --allow-partial";
    }
    Err(not_copied(group, &why))
}

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("{}", .0.text)]
    Rejected(Failed),
    #[error("connection lost: {0}")]
    Disconnected(std::io::Error),
    #[error("the response was truncated")]
    Truncated,
    #[error(transparent)]
    Corrupt(#[from] ratequeue_raft::BackupReadError),
    #[error("{}", .0.text)]
    Write(Failed),
}

async fn copy_from(member: &NodeReport, group: &str, writer: &mut Writer) -> Result<(), CopyError> {
    let opened = member.client.copy(group).await;
    let mut response = opened.map_err(|error| CopyError::Rejected(failed(error)))?;
    let mut splitter = Splitter::default();
    while let Some(bytes) = response.next().await {
        splitter.push(&bytes.map_err(CopyError::Disconnected)?);
        while let Some(frame) = splitter.pop() {
            let kind = BackupFrame::of(frame.clone())?;
            writer.push(group, &frame, kind.records()).map_err(CopyError::Write)?;
            if kind == BackupFrame::End {
                return Ok(());
            }
        }
    }
    Err(CopyError::Truncated)
}
