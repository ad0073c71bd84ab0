//! Concurrent creations and deletions of resources, across the states of several groups.
//!
//! Each operation takes several steps, because a name is claimed in the global group and the
//! resource is created in its own group. However the steps are interleaved, retried or interrupted,
//! a name never exists in two groups, and can always be created again.
//!
//! To create a resource, a node *claims* (reserves) its name in the global group, which numbers the
//! claim. The node then creates the resource under that number. To delete it, the node deletes the
//! resource, *fences* the claim so that the resource's group rejects any late creation under that
//! number, and finally *unclaims* the name.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    ClaimName, Command, DeleteResource, FenceClaims, Kind, LEVEL_FIRST, LEVEL_MAX, LeaseSpec,
    LimitDraft, LimitName, LogTime, Outcome, Placement, PutClaimed, PutResource, QueueSpec,
    Refusal, Reply, RequestId, ResourceName, ResourceSpec, State, UnclaimName,
};

const SEEDS: u64 = 300;
const STEPS: usize = 400;
const AGENTS: usize = 6;
const PLACEMENTS: [&str; 3] = ["eu", "us", "global"];
const NAMES: [&str; 3] = ["a", "b", "c"];

/// A group: its state and its log index.
struct Group {
    state: State,
    index: u64,
}

impl Group {
    fn apply(&mut self, command: Command) -> Outcome {
        self.index += 1;
        self.state.apply(self.index, LogTime(self.index), vec![command]).outcomes.remove(0)
    }
}

/// An agent's next step: one message to one group. Anything may happen between two steps.
#[derive(Debug, Clone)]
enum Step {
    /// Claims the name. An existing claim with a number up to `after` gets a new number.
    Claim { after: u64 },
    /// Creates the resource under the claim number `claim`. Its fencing tokens start above `token`.
    Create { placement: &'static str, claim: u64, token: u64 },
    /// Deletes the resource from its group.
    Delete { placement: &'static str },
    /// Invalidates the claims up to the number `claim` in a group, unless the resource exists.
    Fence { placement: &'static str, claim: u64 },
    /// Releases the name, and records the last fencing token that its group issued.
    Unclaim { claim: u64, token: u64 },
}

/// A simulated node that is creating or deleting one resource.
struct Agent {
    name: &'static str,
    target_placement: &'static str,
    step: Step,
}

/// Returns the entry of `PLACEMENTS` that equals `text`, for its static lifetime.
fn known_placement(text: &str) -> &'static str {
    PLACEMENTS.into_iter().find(|placement| *placement == text).unwrap()
}

/// The groups of one simulated cluster, by placement.
struct World {
    groups: BTreeMap<&'static str, Group>,
    rng: StdRng,
    /// A counter for unique request ids.
    requests: u64,
    /// The highest fencing token that was ever issued under each name.
    tokens: BTreeMap<&'static str, u64>,
    /// The number of resources that were created.
    created: u64,
    /// The number of claims that were rejected with `NamePast`: the name was released recently, so
    /// the sender must check its earlier groups first.
    name_past_rejections: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let level = if seed.is_multiple_of(3) { LEVEL_FIRST } else { LEVEL_MAX };
        let groups = PLACEMENTS
            .into_iter()
            .map(|placement| (placement, Group { state: State::at_level(level), index: 0 }))
            .collect();
        Self {
            groups,
            rng: StdRng::seed_from_u64(seed),
            requests: 0,
            tokens: BTreeMap::new(),
            created: 0,
            name_past_rejections: 0,
        }
    }

    fn group_mut(&mut self, placement: &str) -> &mut Group {
        self.groups.get_mut(placement).unwrap()
    }

    fn pick(&mut self, from: &[&'static str]) -> &'static str {
        from[self.rng.random_range(0..from.len())]
    }

    /// Returns an agent with a new task: to create a name in some group, or to delete it from the
    /// group that has claimed it.
    fn new_agent(&mut self) -> Agent {
        let (name, target_placement) = (self.pick(&NAMES), self.pick(&PLACEMENTS));
        let claim = self.group_mut("global").state.claim(&ResourceName::new(name).unwrap());
        let step = match claim {
            Some(claim) if self.rng.random_bool(0.4) => {
                Step::Delete { placement: known_placement(claim.placement.as_str()) }
            }
            // Reuse an existing claim. Its number may be stale by the time the agent acts.
            Some(claim) if self.rng.random_bool(0.5) => {
                let (placement, token) =
                    (known_placement(claim.placement.as_str()), claim.fencing_token);
                Step::Create { placement, claim: claim.number, token }
            }
            // Clean up a creation that may have been interrupted.
            Some(claim) if self.rng.random_bool(0.5) => Step::Fence {
                placement: known_placement(claim.placement.as_str()),
                claim: claim.number,
            },
            Some(_) | None => Step::Claim { after: 0 },
        };

        Agent { name, target_placement, step }
    }

    /// Sends the agent's message. Returns its next step, or `None` when it is done.
    fn act(&mut self, agent: &Agent) -> Option<Step> {
        let resource = ResourceName::new(agent.name).unwrap();
        match agent.step.clone() {
            Step::Claim { after } => {
                let claim = ClaimName {
                    after,
                    ..ClaimName::new(resource, Placement::new(agent.target_placement).unwrap())
                };
                let claim = match self.group_mut("global").apply(Command::Claim(claim)) {
                    Ok(Reply::Claimed { claim, .. }) => claim,
                    Err(Refusal::NamePast(past)) => {
                        self.name_past_rejections += 1;
                        assert!(past.number > after && !past.placements.is_empty(), "{past:?}");
                        return Some(Step::Claim { after: past.number });
                    }
                    other => panic!("{other:?}"),
                };
                let placement = known_placement(claim.placement.as_str());
                Some(Step::Create { placement, claim: claim.number, token: claim.fencing_token })
            }
            Step::Create { placement, claim, token } => {
                let put = put(resource, self.next_request_id());
                let put = PutClaimed::new(put, claim, token);
                match self.group_mut(placement).apply(Command::PutClaimed(put)) {
                    Err(Refusal::ClaimOutdated { fence }) => Some(Step::Claim { after: fence }),
                    Ok(Reply::Put { created, .. }) => {
                        self.created += u64::from(created);
                        self.check_fencing_token(agent.name, placement);
                        None
                    }
                    other => panic!("{other:?}"),
                }
            }
            Step::Delete { placement } => {
                let delete = DeleteResource::new(self.next_request_id(), resource);
                let deleted = self.group_mut(placement).apply(Command::DeleteResource(delete));
                assert!(
                    matches!(deleted, Ok(Reply::Deleted) | Err(Refusal::ResourceNotFound)),
                    "{deleted:?}"
                );
                let resource = ResourceName::new(agent.name).unwrap();
                let claim = self.group_mut("global").state.claim(&resource)?;
                (claim.placement.as_str() == placement)
                    .then_some(Step::Fence { placement, claim: claim.number })
            }
            Step::Fence { placement, claim } => {
                let fence = FenceClaims { resource, number: claim };
                match self.group_mut(placement).apply(Command::Fence(fence)) {
                    Ok(Reply::Fenced { fencing_token }) => {
                        Some(Step::Unclaim { claim, token: fencing_token })
                    }
                    Err(Refusal::ResourceExists) => None,
                    other => panic!("{other:?}"),
                }
            }
            Step::Unclaim { claim, token } => {
                let unclaim = UnclaimName { resource, number: claim, fencing_token: token };
                let outcome = self.group_mut("global").apply(Command::Unclaim(unclaim));
                assert_eq!(outcome, Ok(Reply::Noted));
                None
            }
        }
    }

    /// Acquires a lease. If it is granted, asserts that its fencing token is higher than those of
    /// all earlier grants under this name, in any group.
    fn check_fencing_token(&mut self, name: &'static str, placement: &str) {
        let acquire = ratequeue_limiter::Acquire::new(
            self.next_request_id(),
            ResourceName::new(name).unwrap(),
        );

        let Ok(Reply::Acquired(view)) = self.group_mut(placement).apply(Command::Acquire(acquire))
        else {
            return;
        };

        let ratequeue_limiter::Phase::Held(grant) = view.phase else { return };
        let before = self.tokens.insert(name, grant.fencing_token).unwrap_or_default();
        assert!(
            grant.fencing_token > before,
            "{name}: the fencing token {} is not above the earlier {before}",
            grant.fencing_token
        );
    }

    fn next_request_id(&mut self) -> RequestId {
        self.requests += 1;
        RequestId::new(&format!("r{}", self.requests)).unwrap()
    }

    /// Asserts that each name exists in at most one group, and only in the group that claimed it.
    fn check(&self) {
        for name in NAMES {
            let name = ResourceName::new(name).unwrap();
            let hosts: Vec<_> = self
                .groups
                .iter()
                .filter(|(_, group)| group.state.resource(&name).is_some())
                .collect();
            assert!(
                hosts.len() <= 1,
                "{name} exists in several groups: {:?}",
                hosts.iter().map(|(placement, _)| placement).collect::<Vec<_>>()
            );
            let claim = self.groups["global"].state.claim(&name);
            let claimed = claim.as_ref().map(|claim| claim.placement.as_str());
            assert!(
                hosts.iter().all(|(placement, _)| claimed == Some(**placement)),
                "{name} exists outside the group of its claim, {claimed:?}"
            );
        }

        self.groups.values().for_each(|group| group.state.check().unwrap());
    }
}

/// Builds a put of a resource whose concurrency limit is too high to reject any acquire.
fn put(resource: ResourceName, request: RequestId) -> PutResource {
    let draft = LimitDraft {
        kind: Some(Kind::Concurrency),
        quota: Some(1_000_000),
        ..LimitDraft::default()
    };
    let limits = BTreeMap::from([(LimitName::new("slots").unwrap(), draft)]);
    let spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap();
    PutResource::new(request, resource, spec)
}

#[test]
fn a_name_never_exists_in_two_groups() {
    let (mut created, mut name_past_rejections) = (0, 0);
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        let mut agents: Vec<Agent> = (0..AGENTS).map(|_| world.new_agent()).collect();
        for _ in 0..STEPS {
            let agent_index = world.rng.random_range(0..AGENTS);
            let next = world.act(&agents[agent_index]);
            world.check();
            // A message may be sent twice, and an agent may crash between two steps.
            // A roll of 0 repeats the step, and a roll of 1 replaces the agent.
            let roll = world.rng.random_range(0..10);
            match next {
                _ if roll == 0 => {}
                Some(step) if roll > 1 => agents[agent_index].step = step,
                _ => agents[agent_index] = world.new_agent(),
            }
        }
        created += world.created;
        name_past_rejections += world.name_past_rejections;
    }

    // Check that the random schedules exercised both creation and the reuse of a name.
    assert!(created > SEEDS * 10, "only {created} resources were created");
    assert!(
        name_past_rejections > SEEDS,
        "only {name_past_rejections} claims were rejected for a recently released name"
    );
}
