//! Creates or replaces a resource: locates it, or reserves its name in the catalog and creates it.
//!
//! - An unreserved name is reserved, after asking its recent placements whether this is a retry.
//! - A name placed here is edited under that reservation. If the reservation is outdated, it is renewed.
//! - A name placed in another region is relayed there.
//! - A name with a different placement than requested is a conflict, unless the reservation was
//!   abandoned, in which case it is taken over.
//! - A template reserves its `match` too. A name under that prefix gets the same placement.
//!
//! Every step is idempotent. An interrupted put is completed by the next put of the name or rolled
//! back by the sweep. Only the node that received the request reserves names; a node that it was
//! relayed to works with the existing reservation.

use std::sync::Arc;

use ratequeue_limiter::{
    ClaimName, ClaimView, Condition, Edit, EditAttempt, NamePattern, Placement, Refusal, Reply,
    ResourceName, ResourceView,
};
use ratequeue_raft::{Group, SubmitError};

use super::edit::{self, Decision};
use super::error::{Cause, ServiceError};
use super::fast::await_holders;
use super::relay::{REPLY_TIMEOUT, RelayError};
use super::resources::exists_in;
use super::router::{RequestKind, Router, not_relayed};
use super::{Decided, RequestContext, Routed, Service, copies};
use crate::config::GLOBAL;
use crate::node::catalog::Home;
use crate::node::peer_calls::{PeerAnswer, PeerCall, Verdict};
use crate::node::{Member, Node};

/// Attempts before giving up against concurrent creates and deletes of the same name.
const ROUNDS_MAX: usize = 5;

/// The result of a put.
#[derive(Debug)]
pub struct Put {
    pub created: bool,
    pub resource: Arc<ResourceView>,
}

/// The state of one put.
struct PutResourceFlow<'a> {
    node: &'a Node,
    member: &'a Member,
    context: &'a RequestContext,
    router: Router<'a>,
    /// A put, or a patch that makes an instance an override.
    put: Edit,
    /// The requested placement, if any.
    wanted: Option<Placement>,
}

/// The result of trying to reserve a name.
enum Claimed {
    /// The name is reserved; true if this put reserved it.
    Now(Home, bool),
    /// The put ends or restarts without a reservation.
    Never(Round),
}

/// The result of one attempt.
enum Round {
    Done(Routed<Put>),
    /// Try again at this location, or locate the resource first.
    Again(Option<Home>),
}

impl Service {
    /// Creates or replaces a resource at the `wanted` placement. The operation completes even if
    /// the client disconnects.
    ///
    /// # Errors
    /// The resource is invalid, has another placement or version, or a group is unavailable.
    pub async fn put(
        &self,
        put: Edit,
        wanted: Option<&str>,
        dry_run: bool,
        context: &RequestContext,
    ) -> Result<Routed<Put>, ServiceError> {
        let resource = put.resource.clone();
        let about = |error: ServiceError| error.about(&resource);
        let member = self.node.joined_member()?;
        let wanted = wanted.map(|text| placement(member, text)).transpose().map_err(about)?;

        let (node, context) = (Arc::clone(&self.node), context.clone());
        let putting = tokio::spawn(async move {
            let (member, context) = (node.joined_member()?, &context);
            let router = Router::new(&node, context, RequestKind::Put)?;
            let flow = PutResourceFlow { node: &node, member, context, router, put, wanted };
            if dry_run { flow.predict().await } else { flow.run().await }
        });
        let put = putting.await.unwrap_or_else(|_| Err(SubmitError::UnknownOutcome.into()));
        if let Ok(Routed::Local(Decided { group, index: index @ Some(_), .. })) = &put {
            await_holders(group, &resource, *index).await;
        }
        self.keep_resource_in_region(&resource, put.map_err(about))
    }
}

/// Validates a placement.
///
/// # Errors
/// The placement does not exist. The error lists the valid ones.
fn placement(member: &Member, text: &str) -> Result<Placement, ServiceError> {
    if text == GLOBAL || member.regions.has(text) {
        return Placement::new(text).map_err(|bad| Cause::BadPlacement(bad).into());
    }
    Err(Cause::NoPlacement { wanted: text.to_owned(), places: member.places() }.into())
}

impl PutResourceFlow<'_> {
    /// Locates the resource and puts it there. A failed put frees the name that it reserved.
    async fn run(self) -> Result<Routed<Put>, ServiceError> {
        let mut home = self.member.locate_reserved(self.name()).filter(|home| self.may_go_to(home));
        if let Some(result) = self.retained_elsewhere(home.as_ref()).await? {
            return Ok(result);
        }
        for round in 0..ROUNDS_MAX {
            if home.is_none() && (round > 0 || self.must_exist() || self.context.is_relayed) {
                home = self.member.locate_reserved_linearizable(self.name()).await?;
            }
            match self.round(home).await? {
                Round::Done(result) => return Ok(result),
                Round::Again(found) => home = found,
            }
        }
        Err(Cause::Moving.into())
    }

    /// Returns the result that [`PutResourceFlow::run`] would have, without reserving anything.
    async fn predict(self) -> Result<Routed<Put>, ServiceError> {
        let placement = match self.member.locate_reserved_linearizable(self.name()).await? {
            Some(home) if self.is_in_conflict(&home) => return Err(self.conflict(home, true)),
            Some(home) => home.placement,
            None => {
                let (resource, pattern) = (self.name().clone(), self.pattern().cloned());
                let placement = self.default_placement().await?;
                let claim = ClaimName { resource, placement, after: 0, pattern };
                match self.member.global.read(|state| state.check_overlap(&claim)) {
                    Err(Refusal::ClaimConflict(other)) => return Err(self.overlap(other)),
                    checked => checked?,
                }
                claim.placement.to_string()
            }
        };
        let Some(group) = self.member.group_of(&placement) else {
            if self.context.is_relayed {
                return Err(Cause::WrongRegion.into());
            }
            let relayed = self.router.relay(&placement).await;
            return relayed.map(Routed::Relayed).map_err(|error| not_relayed(&placement, error));
        };
        copies::check_change(&self.put.change, &placement)?;
        let predicted = edit::predict(self.node, group, self.put.clone(), &self.context.caller);
        here(group, predicted.await?)
    }

    fn pattern(&self) -> Option<&NamePattern> {
        self.put.change.pattern()
    }

    /// Returns true if a name is reserved for another placement or pattern than requested.
    fn is_in_conflict(&self, home: &Home) -> bool {
        self.wanted.as_ref().is_some_and(|to| to.as_str() != home.placement)
            || home.claim.as_ref().is_some_and(|claim| !self.has_pattern_of(claim))
    }

    fn name(&self) -> &ResourceName {
        &self.put.resource
    }

    fn must_exist(&self) -> bool {
        matches!(self.put.condition, Condition::Present | Condition::Version(_))
    }

    /// A relayed put applies only to this region: its sender may just be looking for a retained
    /// result, and have other placements to ask.
    fn may_go_to(&self, home: &Home) -> bool {
        !self.context.is_relayed || home.placement == self.member.region.name()
    }

    async fn round(&self, known: Option<Home>) -> Result<Round, ServiceError> {
        let (home, fresh) = match known.filter(|home| self.may_go_to(home)) {
            Some(home) => (home, false),
            None if self.context.is_relayed => return self.retained_or_wrong_region().await,
            // An instance has no reservation, so its group decides the condition.
            None if self.must_exist() && self.member.locate(self.name()).is_none() => {
                return Err(Refusal::VersionConflict { version: None }.into());
            }
            None => match self.claim_anew().await? {
                Claimed::Now(home, fresh) => (home, fresh),
                Claimed::Never(round) => return Ok(round),
            },
        };

        if self.is_in_conflict(&home) {
            return self.settle(&home).await;
        }

        match self.member.group_of(&home.placement) {
            Some(group) => self.put_here(group, &home, fresh).await,
            None => match self.router.relay(&home.placement).await {
                Ok(reply) => {
                    if fresh && matches!(reply.verdict, Verdict::NotFound | Verdict::Refused) {
                        // If this fails, the next put of the name takes the reservation over.
                        let _ = self.give_back(self.name(), &home.placement).await;
                    }
                    Ok(Round::Done(Routed::Relayed(reply)))
                }
                Err(RelayError::WrongRegion) => Ok(Round::Again(None)),
                Err(error) => Err(not_relayed(&home.placement, error)),
            },
        }
    }

    /// Returns the placement for a new definition: the requested one, that of its template or plan, or
    /// the only region.
    async fn default_placement(&self) -> Result<Placement, ServiceError> {
        if let Some(wanted) = &self.wanted {
            return Ok(wanted.clone());
        }
        let prefix = self.pattern().and_then(|pattern| ResourceName::new(pattern.prefix()).ok());
        let related = || {
            let mut names = [self.name()].into_iter().chain(&prefix).chain(self.put.change.plan());
            names.find_map(|name| self.member.locate(name))
        };
        if related().is_none() && !self.member.regions.others().is_empty() {
            // This node may not have learned of the template yet.
            self.member.global.read_barrier().await?;
            related().ok_or_else(|| Cause::PlacementRequired(self.member.places()))?;
        }
        let placement = related().map_or(self.member.region.name().to_owned(), |it| it.placement);
        Placement::new(&placement).map_err(|bad| Cause::BadPlacement(bad).into())
    }

    fn has_pattern_of(&self, claim: &ClaimView) -> bool {
        claim.pattern.as_ref() == self.pattern()
    }

    /// Reserves the name, and resolves a conflict with an overlapping reservation if it can.
    async fn claim_anew(&self) -> Result<Claimed, ServiceError> {
        let placement = match self.default_placement().await {
            Ok(placement) => placement,
            // The first attempt needed no placement if the resource still existed.
            Err(error) if self.context.can_retry => {
                let retained =
                    self.retained_result(&self.member.past_placements(self.name())).await?;
                return Ok(Claimed::Never(Round::Done(retained.ok_or(error)?)));
            }
            Err(error) => return Err(error),
        };
        let other = match self.claim_at(&placement).await? {
            Ok(claimed) => return Ok(claimed),
            Err(other) => other,
        };
        let own = self.pattern().map_or(self.name().as_str(), NamePattern::as_str);
        let is_taken = other.pattern.is_some() && self.has_pattern_of(&other);
        let is_enclosed = other.pattern.as_ref().is_some_and(|pattern| pattern.covers(own));
        if self.wanted.is_none() && is_enclosed && !is_taken {
            let claimed = self.claim_at(&other.placement).await?;
            return claimed.map_err(|other| Refusal::ClaimConflict(other).into());
        }

        let (name, place) = (&other.resource, other.placement.as_str());
        if !self.member.is_young(&other) && !self.exists_at(name, place).await? {
            self.give_back(name, place).await?;
            return Ok(Claimed::Never(Round::Again(None)));
        }
        Err(self.overlap(other))
    }

    /// The error for a new name that overlaps another reservation.
    fn overlap(&self, other: ClaimView) -> ServiceError {
        match other.pattern.as_ref().filter(|_| self.has_pattern_of(&other)) {
            Some(own) => {
                let why = format!(
                    "match {own} belongs to the template {}",
                    other.resource.template_name()
                );
                Refusal::TemplateConflict(why).into()
            }
            None => Refusal::ClaimConflict(other).into(),
        }
    }

    /// Reserves the name, unless this is a retry of a put whose resource was since deleted. The
    /// inner error is the reservation that is in the way.
    async fn claim_at(
        &self,
        placement: &Placement,
    ) -> Result<Result<Claimed, ClaimView>, ServiceError> {
        // Do not reserve a name for a region that cannot create the resource now.
        let regions = &self.member.regions;
        if self.member.group_of(placement.as_str()).is_none()
            && !regions.is_reachable(placement.as_str()).await
        {
            return Err(not_relayed(placement.as_str(), RelayError::Unreachable));
        }

        let mut claimed = self.claim(placement, 0).await?;
        if let Err(Refusal::NamePast(past)) = claimed {
            // A put without its own idempotency key cannot be a retry.
            let places = if self.context.can_retry { past.placements } else { Vec::new() };
            if let Some(result) = self.retained_result(&places).await? {
                return Ok(Ok(Claimed::Never(Round::Done(result))));
            }
            claimed = self.claim(placement, past.number).await?;
        }
        match claimed {
            Ok((home, fresh)) => Ok(Ok(Claimed::Now(home, fresh))),
            // The name was reserved and freed again in the meantime.
            Err(Refusal::NamePast(_)) => Ok(Ok(Claimed::Never(Round::Again(None)))),
            Err(Refusal::ClaimConflict(other)) => Ok(Err(other)),
            Err(refusal) => Err(refusal.into()),
        }
    }

    async fn claim(
        &self,
        placement: &Placement,
        after: u64,
    ) -> Result<Result<(Home, bool), Refusal>, ServiceError> {
        let claimed = self.member.claim(self.name(), self.pattern(), placement, after).await;
        let claimed = claimed.map_err(|error| {
            // A reservation alone has no visible effect, and the next put finds it.
            if error == SubmitError::UnknownOutcome { SubmitError::NoQuorum } else { error }
        });
        Ok(claimed?)
    }

    /// Returns the retained result of this put from one of these placements, if any.
    async fn retained_result(
        &self,
        places: &[Placement],
    ) -> Result<Option<Routed<Put>>, ServiceError> {
        for place in places.iter().filter(|place| self.member.is_there(place)) {
            let retained = match self.member.group_of(place.as_str()) {
                Some(group) => self.retained_here(group).await?,
                None => match self.router.relay(place.as_str()).await {
                    Ok(reply) => Some(Routed::Relayed(reply)),
                    Err(RelayError::WrongRegion) => None,
                    Err(error) => return Err(not_relayed(place.as_str(), error)),
                },
            };
            if retained.is_some() {
                return Ok(retained);
            }
        }
        Ok(None)
    }

    /// Looks for a retained result at the earlier placements of the name, where the original
    /// request may have changed a different resource.
    async fn retained_elsewhere(
        &self,
        home: Option<&Home>,
    ) -> Result<Option<Routed<Put>>, ServiceError> {
        // A put that reserves the name gets its earlier placements from the catalog.
        let claims = home.is_none() && !self.must_exist();
        if claims || !self.context.can_retry || self.context.is_relayed {
            return Ok(None);
        }
        let mut places = self.member.past_placements(self.name());
        places.retain(|place| home.is_none_or(|home| place.as_str() != home.placement));
        self.retained_result(&places).await
    }

    /// Handles a relayed put for a resource that is not in this region.
    async fn retained_or_wrong_region(&self) -> Result<Round, ServiceError> {
        let retained = self.retained_here(&self.member.region).await?;
        retained.map(Round::Done).ok_or_else(|| Cause::WrongRegion.into())
    }

    /// Puts without a reservation, which creates nothing and returns only a retained result.
    async fn retained_here(&self, group: &Group) -> Result<Option<Routed<Put>>, ServiceError> {
        let decision =
            edit::decide(self.node, group, self.put.clone(), &self.context.caller).await?;
        match decision.outcome {
            Err(Refusal::ClaimOutdated { .. }) => Ok(None),
            Ok(_) | Err(_) => here(group, decision).map(Some),
        }
    }

    async fn put_here(
        &self,
        group: &Group,
        home: &Home,
        fresh: bool,
    ) -> Result<Round, ServiceError> {
        let claim = home.claim.as_ref();
        let attempt = EditAttempt {
            claim: claim.map_or(0, |claim| claim.number),
            fencing_token: claim.map_or(0, |claim| claim.fencing_token),
            ..EditAttempt::default()
        };
        let edit = Edit { attempt, ..self.put.clone() };
        let decision = match copies::check_change(&edit.change, group.name()) {
            Ok(()) => edit::decide(self.node, group, edit, &self.context.caller).await?,
            Err(refusal) => Decision::refused(refusal),
        };
        // The resource was deleted since it was located, or its half-finished reservation was freed.
        if let Err(Refusal::ClaimOutdated { fence }) = decision.outcome {
            return self.claim_again(claim, fence).await;
        }

        let result = here(group, decision);
        // A result may also be that of an earlier attempt, whose resource has been deleted since.
        let is_new = matches!(&result, Ok(Routed::Local(Decided { value, index, .. }))
            if Some(value.resource.effective_index) == *index);
        if fresh && !is_new {
            self.member.try_release_name(self.name()).await;
        }
        result.map(Round::Done)
    }

    /// Renews a fenced reservation, if it still exists.
    async fn claim_again(
        &self,
        claim: Option<&ClaimView>,
        fence: u64,
    ) -> Result<Round, ServiceError> {
        let found = self.member.locate_reserved_linearizable(self.name()).await?;
        let now = found.as_ref().and_then(|home| home.claim.as_ref());
        let Some(claim) = claim.filter(|claim| Some(claim.number) == now.map(|now| now.number))
        else {
            return Ok(Round::Again(found));
        };
        let claimed = self.claim(&claim.placement, fence).await?;
        Ok(Round::Again(claimed.ok().map(|(home, _)| home)))
    }

    /// Resolves a name that is reserved for a different placement or pattern than requested.
    async fn settle(&self, believed: &Home) -> Result<Round, ServiceError> {
        let Some(home) = self.member.locate_reserved_linearizable(self.name()).await? else {
            return Ok(Round::Again(None));
        };

        if home != *believed {
            return Ok(Round::Again(Some(home)));
        }

        let exists = self.exists_at(self.name(), &home.placement).await?;
        if !exists && !home.claim.as_ref().is_some_and(|claim| self.member.is_young(claim)) {
            self.give_back(self.name(), &home.placement).await?;
            return Ok(Round::Again(None));
        }

        Err(self.conflict(home, exists))
    }

    /// The error for a name that stays reserved for a different placement or pattern.
    fn conflict(&self, Home { placement: here, claim }: Home, exists: bool) -> ServiceError {
        let wanted = self.wanted.as_ref().map(ToString::to_string).filter(|wanted| *wanted != here);
        match wanted {
            Some(wanted) if exists => Cause::LivesElsewhere { here, wanted }.into(),
            Some(wanted) => Cause::BeingCreated { here, wanted }.into(),
            None => {
                let pattern = claim.and_then(|claim| claim.pattern);
                let pattern = pattern.as_ref().map_or("absent", NamePattern::as_str);
                let why =
                    format!("match is {pattern} and cannot change: delete the template first");
                Refusal::TemplateConflict(why).into()
            }
        }
    }

    async fn exists_at(&self, name: &ResourceName, placement: &str) -> Result<bool, ServiceError> {
        if let Some(group) = self.member.group_of(placement) {
            return Ok(exists_in(group, name).await?);
        }
        let exists = PeerCall::Exists(name.clone());
        match self.member.regions.call_region(placement, &exists, REPLY_TIMEOUT).await {
            Ok(PeerAnswer::Exists(exists)) => Ok(exists),
            Ok(_) | Err(_) => Err(not_relayed(placement, RelayError::Unreachable)),
        }
    }

    /// Frees a name that is reserved for this placement, unless its resource exists.
    async fn give_back(&self, name: &ResourceName, region: &str) -> Result<(), ServiceError> {
        if self.member.group_of(region).is_some() {
            return Ok(self.member.give_back(name).await?);
        }
        let give_back = PeerCall::GiveBack(name.clone());
        match self.member.regions.call_region(region, &give_back, REPLY_TIMEOUT).await {
            Ok(PeerAnswer::GivenBack) => Ok(()),
            Ok(_) | Err(_) => Err(not_relayed(region, RelayError::Unreachable)),
        }
    }
}

fn here(group: &Group, decision: Decision) -> Result<Routed<Put>, ServiceError> {
    let (put, index) = match decision.reply()? {
        (Reply::Put { created, resource }, index) => (Put { created, resource }, index),
        (Reply::Patched(resource), index) => (Put { created: false, resource }, index),
        _ => return Err(ServiceError::unexpected_reply()),
    };
    Ok(Routed::Local(Decided::new(put, group, index)))
}
