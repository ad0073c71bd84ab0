//! Locates resources, and reserves and releases their names. The catalog is part of the global
//! group's state. See `limiter/src/state/names/mod.rs` for why names stay unique.

use std::time::Duration;

use ratequeue_limiter::{
    ClaimName, ClaimView, Command, FenceClaims, NamePattern, Placement, Refusal, Reply,
    ResourceName, State, UnclaimName, next_epoch,
};
use ratequeue_raft::{Group, SubmitError};

use super::member::Member;
use super::restored::first_number;

/// How long a reservation without a resource counts as a creation in progress, in microseconds of
/// the global group's log time.
const CREATION_US: u64 = 10_000_000;

/// Returns a fencing token above all that a lost region issued, given the token of one of its names.
///
/// The region's counter is lost, and other names may have raised it. No group issues more than one
/// token per microsecond, so Unix time in microseconds is ahead of it. If the clock is behind even
/// the known token, the next epoch is used instead.
fn token_after_lost_region(claimed: u64) -> u64 {
    let now = first_number();
    if now > claimed { now } else { next_epoch(claimed) }
}

/// The age at which a reservation without a resource is released, in the same unit. Safety does not
/// depend on it: a late creation finds its reservation outdated and makes a new one.
const ABANDONED_US: u64 = 60_000_000;
/// Reservations of removed regions that one put releases. A retry continues with the rest.
const LOST_CLAIMS_MAX: usize = 1_000;
/// Interval between sweeps of all reservations.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Reservations per page of a sweep.
const SWEEP_CLAIMS: usize = 1_000;
/// Delay between pages.
const SWEEP_PAUSE: Duration = Duration::from_millis(100);

/// The location of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Home {
    /// A region, or [`GLOBAL`](crate::config::GLOBAL).
    pub placement: String,
    /// The name's reservation, or `None` if the resource was found locally or through a template.
    pub claim: Option<ClaimView>,
}

/// Returns true if the name belongs to a template, or to a resource that is not an instance.
pub fn needs_reservation(state: &State, name: &ResourceName) -> bool {
    state.has_resource(name) && !state.is_instance(name)
}

impl Home {
    fn of(claim: ClaimView) -> Self {
        Self { placement: claim.placement.to_string(), claim: Some(claim) }
    }
}

impl Member {
    /// Returns the group of this placement, if this node is a member.
    pub fn group_of(&self, placement: &str) -> Option<&Group> {
        [&self.region, &self.global].into_iter().find(|group| group.name() == placement)
    }

    /// Locates a resource or a template from local state. A name that a template matches has the
    /// placement of that template. Checks this node's region first, so that its resources do not
    /// depend on the catalog.
    pub fn locate(&self, name: &ResourceName) -> Option<Home> {
        let is_here = |state: &State| {
            state.has_resource(name) || (!name.is_template() && state.template_of(name).is_some())
        };
        if self.region.read(is_here) {
            return Some(self.here());
        }
        self.claim_of(name).map(Home::of).or_else(|| self.home_of_template(name))
    }

    /// Like [`Member::locate`], with an up-to-date catalog.
    ///
    /// # Errors
    /// If the global group is unavailable.
    pub async fn locate_linearizable(
        &self,
        name: &ResourceName,
    ) -> Result<Option<Home>, SubmitError> {
        self.global.read_barrier().await?;
        let claimed = self.claim_of(name).map(Home::of);
        Ok(claimed.or_else(|| self.home_of_template(name)).or_else(|| self.locate(name)))
    }

    /// Like [`Member::locate`], but ignores instances, which have no reservation of their own.
    pub fn locate_reserved(&self, name: &ResourceName) -> Option<Home> {
        if self.region.read(|state| needs_reservation(state, name)) {
            return Some(self.here());
        }
        self.claim_of(name).map(Home::of)
    }

    /// Like [`Member::locate_reserved`], with an up-to-date catalog.
    ///
    /// # Errors
    /// If the global group is unavailable.
    pub async fn locate_reserved_linearizable(
        &self,
        name: &ResourceName,
    ) -> Result<Option<Home>, SubmitError> {
        self.global.read_barrier().await?;
        Ok(self.claim_of(name).map(Home::of).or_else(|| self.locate_reserved(name)))
    }

    /// Returns the name under which metrics count a resource of another region, and that region. An
    /// instance is counted under the `match` of its template.
    pub fn metric_labels(&self, name: &ResourceName) -> Option<(String, String)> {
        let claim =
            self.global.read(|state| state.claim(name).or_else(|| state.prefix_claim(name)))?;
        let label = claim.pattern.as_ref().map_or(name.as_str(), |pattern| pattern.as_str());
        Some((label.to_owned(), claim.placement.to_string()))
    }

    fn here(&self) -> Home {
        Home { placement: self.region.name().to_owned(), claim: None }
    }

    /// Returns the placement of the template that matches a resource name.
    fn home_of_template(&self, name: &ResourceName) -> Option<Home> {
        let claim = self.global.read(|state| state.prefix_claim(name));
        let claim = claim.filter(|claim| !name.is_template() && !self.is_gone(claim))?;
        Some(Home { placement: claim.placement.to_string(), claim: None })
    }

    fn claim_of(&self, name: &ResourceName) -> Option<ClaimView> {
        self.global.read(|state| state.claim(name)).filter(|claim| !self.is_gone(claim))
    }

    /// Returns true if the name is reserved for a region that was removed. A new region's nodes
    /// precede its reservations in the global log, so this cannot mistake a new region for a
    /// removed one.
    fn is_gone(&self, claim: &ClaimView) -> bool {
        !self.is_there(&claim.placement)
    }

    /// Returns the removed region for which a name, or a template that matches it, is still reserved.
    pub fn lost_placement(&self, name: &ResourceName) -> Option<String> {
        let claim =
            self.global.read(|state| state.claim(name).or_else(|| state.prefix_claim(name)));
        claim.filter(|claim| self.is_gone(claim)).map(|claim| claim.placement.to_string())
    }

    /// Returns a name's recent placements from local state, excluding removed regions.
    pub fn past_placements(&self, name: &ResourceName) -> Vec<Placement> {
        let past = self.global.read_now(|state, now| state.past_claims(name, now));
        let mut places = past.map(|past| past.placements).unwrap_or_default();
        places.retain(|placement| self.is_there(placement));
        places
    }

    /// Returns true if this placement has a group.
    pub fn is_there(&self, placement: &Placement) -> bool {
        self.group_of(placement.as_str()).is_some() || self.regions.has(placement.as_str())
    }

    /// Reserves a name for a placement, and for a template also its `pattern`. Returns the current
    /// reservation, which may be for another placement or pattern, and whether it is new.
    ///
    /// # Errors
    /// If the global group is unavailable.
    pub async fn claim(
        &self,
        name: &ResourceName,
        pattern: Option<&NamePattern>,
        placement: &Placement,
        after: u64,
    ) -> Result<Result<(Home, bool), Refusal>, SubmitError> {
        let (resource, placement, pattern) = (name.clone(), placement.clone(), pattern.cloned());
        let claim = ClaimName { resource, placement, after, pattern };
        let mut applied = self.global.submit(Command::Claim(claim.clone())).await?;
        // A pattern may cover many names of a lost region. Each round releases one.
        for _ in 0..LOST_CLAIMS_MAX {
            let (Ok(Reply::Claimed { claim: old, .. }) | Err(Refusal::ClaimConflict(old))) =
                &applied.outcome
            else {
                break;
            };
            if self.is_gone(old) {
                // Removals are in the same log, so the membership is current once this entry is
                // applied.
                self.global.wait_applied(applied.index).await?;
            }
            if !self.is_gone(old) {
                break;
            }
            self.release_from_lost_region(old).await?;
            applied = self.global.submit(Command::Claim(claim.clone())).await?;
        }

        match applied.outcome {
            Ok(Reply::Claimed { claim, fresh }) => Ok(Ok((Home::of(claim), fresh))),
            Ok(_) => Err(SubmitError::UnknownOutcome),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Releases a reservation whose resource was lost with its region.
    ///
    /// # Errors
    /// If the global group is unavailable.
    pub async fn release_from_lost_region(&self, claim: &ClaimView) -> Result<(), SubmitError> {
        let unclaim = UnclaimName {
            resource: claim.resource.clone(),
            number: claim.number,
            fencing_token: token_after_lost_region(claim.fencing_token),
        };
        self.global.submit(Command::Unclaim(unclaim)).await.map(drop)
    }

    /// Returns true if any name is reserved for this region in local state. O(n) in all names.
    pub fn has_names(&self, region: &str) -> bool {
        self.global.read(|state| state.has_claims_for(region))
    }

    /// Returns true if a creation under this reservation may still be in progress.
    pub fn is_young(&self, claim: &ClaimView) -> bool {
        self.global.read_now(|_, now| now.since_us(claim.at)) < CREATION_US
    }

    /// Periodically releases abandoned reservations for the groups that this node leads. Each
    /// reservation thus has one responsible node, which can check for its resource locally.
    pub async fn sweep(&self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let mut after = None;
            loop {
                after = self.sweep_some(after.as_ref(), ABANDONED_US).await;
                if after.is_none() {
                    break;
                }
                tokio::time::sleep(SWEEP_PAUSE).await;
            }
        }
    }

    /// Sweeps one page after `after` for reservations of at least `age_us`. Returns the cursor of
    /// the next page.
    async fn sweep_some(&self, after: Option<&ResourceName>, age_us: u64) -> Option<ResourceName> {
        let led: Vec<&Group> =
            self.groups().into_iter().filter(|group| group.is_leader()).collect();
        if led.is_empty() {
            return None;
        }
        let (claims, now) =
            self.global.read_now(|state, now| (state.claims(after, SWEEP_CLAIMS), now));
        let last = claims
            .last()
            .filter(|_| claims.len() == SWEEP_CLAIMS)
            .map(|claim| claim.resource.clone());

        for claim in claims.into_iter().filter(|claim| now.since_us(claim.at) >= age_us) {
            let home = led.iter().find(|group| group.name() == claim.placement.as_str());
            if home
                .is_some_and(|group| !group.read(|state| needs_reservation(state, &claim.resource)))
            {
                tracing::info!(
                    resource = claim.resource.as_str(),
                    "releasing a name reservation that has no resource"
                );
                self.try_release_name(&claim.resource).await;
            }
        }
        last
    }

    /// Like [`Member::give_back`], but only logs errors. A leftover reservation is swept later, or
    /// reused by the next put.
    pub async fn try_release_name(&self, name: &ResourceName) {
        if let Err(error) = self.give_back(name).await {
            tracing::info!(resource = name.as_str(), %error, "cannot release a name reservation now");
        }
    }

    /// Releases a name that is reserved for one of this node's groups, unless its resource exists.
    ///
    /// # Errors
    /// If a group is unavailable. The operation is safe to repeat from any node.
    pub async fn give_back(&self, name: &ResourceName) -> Result<(), SubmitError> {
        self.global.read_barrier().await?;
        let Some(claim) = self.claim_of(name) else { return Ok(()) };
        let Some(group) = self.group_of(claim.placement.as_str()) else { return Ok(()) };
        let fence = FenceClaims { resource: name.clone(), number: claim.number };

        match group.submit(Command::Fence(fence)).await?.outcome {
            Ok(Reply::Fenced { fencing_token }) => {
                let unclaim =
                    UnclaimName { resource: name.clone(), number: claim.number, fencing_token };
                let applied = self.global.submit(Command::Unclaim(unclaim)).await?;
                // The next local lookup must not find the reservation.
                self.global.wait_applied(applied.index).await
            }
            Ok(_) => Err(SubmitError::UnknownOutcome),
            // The resource exists.
            Err(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use ratequeue_limiter::{
        Kind, LeaseSpec, LimitDraft, LimitName, PutClaimed, PutResource, QueueSpec, RequestId,
        ResourceSpec,
    };

    use super::*;
    use crate::config::Scheme;
    use crate::node::{Node, NodeOptions};

    async fn claimed(member: &Member, name: &str, placement: &str) -> ClaimView {
        let (name, placement) =
            (ResourceName::new(name).unwrap(), Placement::new(placement).unwrap());
        let (home, fresh) = member.claim(&name, None, &placement, 0).await.unwrap().unwrap();
        assert!(fresh);
        home.claim.unwrap()
    }

    fn creation(claim: &ClaimView) -> Command {
        let slots =
            LimitDraft { kind: Some(Kind::Concurrency), quota: Some(1), ..LimitDraft::default() };
        let limits = [(LimitName::new("slots").unwrap(), slots)].into();
        let put = PutResource::new(
            RequestId::new(&format!("put-{}", claim.resource)).unwrap(),
            claim.resource.clone(),
            ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap(),
        );
        Command::PutClaimed(PutClaimed::new(put, claim.number, claim.fencing_token))
    }

    /// Simulates creations that were interrupted after the reservation.
    #[tokio::test]
    async fn old_name_reservations_without_a_resource_are_released() {
        let folder = tempfile::tempdir().unwrap();
        let http: ratequeue_link::HostPort = "127.0.0.1:7600".parse().unwrap();
        let options = NodeOptions::alone(&http, Scheme::Http, tokio::runtime::Handle::current());
        let node = Node::open(options, folder.path()).await.unwrap();
        let member = node.member().unwrap();
        while !member
            .groups()
            .iter()
            .all(|group| group.is_leader() && group.level() == ratequeue_limiter::LEVEL_MAX)
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        let made = claimed(member, "made", "local").await;
        member.region.submit(creation(&made)).await.unwrap().outcome.unwrap();
        let left = claimed(member, "left", "local").await;
        claimed(member, "left-global", "global").await;

        let names = || {
            member
                .global
                .read(|state| state.claims(None, 10))
                .into_iter()
                .map(|claim| claim.resource.to_string())
        };
        assert_eq!(member.sweep_some(None, ABANDONED_US).await, None);
        assert_eq!(
            names().collect::<Vec<_>>(),
            ["left", "left-global", "made"],
            "they may be under way"
        );
        assert_eq!(member.sweep_some(None, 0).await, None);
        assert_eq!(names().collect::<Vec<_>>(), ["made"]);

        // A late creation is rejected.
        let late = member.region.submit(creation(&left)).await.unwrap().outcome;
        assert!(matches!(late, Err(Refusal::ClaimOutdated { .. })), "{late:?}");
        node.shutdown().await.unwrap();
    }
}
