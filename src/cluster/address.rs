//! Keeps this node's own entry in the address book current.
//!
//! A node that starts with new addresses reports them to the global leader, which checks that the
//! node responds there and updates the book.

use std::time::Duration;

use ratequeue_api::cluster::ChangeRequest;
use ratequeue_raft::NodeId;

use super::book::AddressBook;
use super::{Refused, admit};
use crate::node::peer_calls::{PeerCall, PeerError};
use crate::node::{Member, Node};

/// How long the leader may take to probe this node and record its address.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks of the address book.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An error updating this node's address.
#[derive(Debug, thiserror::Error)]
enum AdvertiseError {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error("the global leader, node {0}, is not in the address book")]
    LeaderUnknown(NodeId),
    #[error(transparent)]
    Peer(#[from] PeerError),
}

/// Advertises this node's addresses whenever the address book disagrees. Runs forever.
pub async fn advertise(node: &Node) {
    let member = node.joined().await;
    let mut said = None;
    loop {
        let refused = advertise_once(node, member).await.err().map(|error| error.to_string());
        if let Some(why) = refused.as_ref().filter(|why| said.as_ref() != Some(*why)) {
            let own = &node.options.own;
            tracing::warn!(
                http = own.http,
                peer = own.peer,
                why,
                "cannot update this node's address in the address book"
            );
        }

        said = refused;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn advertise_once(node: &Node, member: &Member) -> Result<(), AdvertiseError> {
    let own = &node.options.own;
    let group = &member.global;
    if AddressBook::of(&group.members_applied()).get(own.id).is_none_or(|entry| entry.node == *own)
    {
        return Ok(());
    }

    let request = ChangeRequest::Move { node: own.clone() };
    // A missing leader is not an address problem, so do not warn.
    let Some(leader) = group.leader() else { return Ok(()) };
    if leader == own.id {
        return admit(node, member, &request).await.map(drop).map_err(AdvertiseError::from);
    }
    let nodes = member.regions.nodes();
    let leader = nodes.get(&leader).ok_or(AdvertiseError::LeaderUnknown(leader))?;
    member.regions.call_node(leader, &PeerCall::Change(request), RESPONSE_TIMEOUT).await?;
    Ok(())
}
