//! The health of the nodes, and the notices that a client may see.

use std::time::Instant;

use ratequeue_api::cluster::HealthView;
use ratequeue_limiter::{Action, ApiKey};

use super::{Caller, Service};
use crate::auth::keyring::unix_ms;
use crate::cluster;
use crate::node::checkup::own_notices;
use crate::telemetry::notices;

impl Service {
    /// Returns what the nodes have reported to this one. Contacts no other node.
    pub fn cluster_health(&self, caller: &Caller) -> HealthView {
        let (mut view, now_ms) = (cluster::view::health(&self.node), unix_ms());
        let Some(member) = self.node.member() else { return view };
        let is_administrator = caller.allows_somewhere(Action::Cluster);
        let sees_all = is_administrator || caller.allows_everywhere(Action::Read);

        let is_own = |key: &ApiKey| caller.key_id() == Some(key.id);
        view.notices = member.global.read(|state| {
            let keys =
                notices::key_expiries(state, now_ms).filter(|(_, key)| sees_all || is_own(key));
            notices::of_keys(keys, |key| is_administrator || is_own(key), now_ms)
        });
        if sees_all {
            let global = member.global.read(|state| state.capacities(now_ms));
            view.notices.extend(notices::of_bounds(member.global.name(), &global));
            view.notices.extend(own_notices(&self.node, &member.region));
            let others = member.regions.health.others(Instant::now()).into_values();
            view.notices.extend(others.flat_map(|vitals| vitals.notices));
        }
        view
    }
}
