//! The loss of a region's rows of usage when its last node is removed.

use std::time::Duration;

use ratequeue_limiter::{
    Command, LEVEL_REMOVALS, Placement, RegionRemoval, UsageFilter, UsagePeriod,
};
use ratequeue_raft::{Group, NodeId};

use super::book::AddressBook;
use super::survey::RegionReport;
use super::{Refused, restore};
use crate::auth::keyring::unix_ms;
use crate::node::peer_calls::{PeerAnswer, PeerCall, UsageQuery};
use crate::node::{Member, Node};
use crate::telemetry::notices::DAY_MS;

/// A region that takes longer to respond is assumed to have rows.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RISE_POLL: Duration = Duration::from_millis(50);

/// Returns the region that ends if this node is removed.
pub fn region_closed_by(member: &Member, id: NodeId) -> Option<String> {
    let book = AddressBook::of(&member.global.members_applied());
    let region = &book.get(id)?.node.region;
    (book.region(region).len() == 1).then(|| region.clone())
}

/// Records the end of a node's region in the global group, unless other nodes remain in it, or it is
/// known to have no rows.
pub(super) async fn record(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    id: NodeId,
) -> Result<(), Refused> {
    let Some(region) = region_closed_by(member, id).and_then(|name| Placement::new(&name).ok())
    else {
        return Ok(());
    };
    let report = RegionReport::of(node, book, region.as_str()).await;
    if report.is_lost() || !(report.is_unformed() || has_no_rows(member, region.as_str()).await) {
        restore::log_names(member, &region).await;
        let record = Command::RecordRemoval(RegionRemoval { region, day: today() });
        if member.global.level() >= LEVEL_REMOVALS {
            member.global.submit_local(record).await?;
        } else {
            tokio::spawn(submit_after_rise(member.global.clone(), record));
        }
    }
    Ok(())
}

/// A lost region keeps an upgraded cluster at its old level, which may have no such record. That level
/// rises once the region's nodes are gone.
async fn submit_after_rise(global: Group, record: Command) {
    while global.level() < LEVEL_REMOVALS || global.submit_ref(&record).await.is_err() {
        tokio::time::sleep(RISE_POLL).await;
    }
}

/// Returns the UTC day, counted from 1970-01-01.
pub(super) fn today() -> i32 {
    i32::try_from(unix_ms() / DAY_MS).unwrap_or(i32::MAX)
}

async fn has_no_rows(member: &Member, region: &str) -> bool {
    let filter = UsageFilter { prefix: String::new(), lane: None, from: 0, to: i32::MAX };
    let query = UsageQuery { filter, after: None, max: 1, readable: None };
    let call = PeerCall::UsageBy(UsagePeriod::Auto, query);
    let answer = member.regions.call_region(region, &call, RESPONSE_TIMEOUT).await;
    matches!(answer, Ok(PeerAnswer::UsageBy(usage)) if usage.page.items.is_empty() && usage.gaps.is_empty())
}
