//! Estimates of what a provider will count, which learn from the responses of one resource.
//!
//! Requests are grouped into classes by size, caching and hidden input, so that one kind of
//! workload does not distort the estimates of another. The estimates err low: usage and headers
//! correct an underestimate, but an overestimate keeps other requests waiting for as long as its
//! own request runs.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use hyper::HeaderMap;

use super::DATA;
use super::caps::Caps;
use super::evidence::Evidence;
use super::limits::Definition;
use super::maximum::small_cap;
use super::quota::Quota;
use super::request::{Endpoint, Prompt, Request, Tokens};
use super::usage::Usage;

/// How long the capacity from a rejection applies.
const REJECTION_KEPT: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    generates: bool,
    is_cached: bool,
    has_hidden_input: bool,
    size: usize,
}

impl Class {
    fn of(request: &Request, prompt: Prompt) -> Self {
        Self {
            generates: request.endpoint == Endpoint::Generate,
            is_cached: prompt.is_cached,
            has_hidden_input: prompt.has_hidden_input,
            size: DATA.estimate.size_classes.partition_point(|size| *size <= prompt.measured),
        }
    }
}

#[derive(Debug, Clone)]
struct History {
    /// Counted input per thousand measured tokens.
    input_permille: Series,
    output: Series,
}

impl History {
    fn new(prompt: Prompt) -> Self {
        let rules = &DATA.estimate;
        let permille =
            if prompt.is_cached { rules.initial_cached_permille } else { rules.initial_permille };
        Self {
            input_permille: Series([permille].into()),
            output: Series([rules.initial_output].into()),
        }
    }

    fn add(&mut self, prompt: Prompt, usage: Usage) {
        let sample_max = DATA.estimate.sample_max;
        let permille = |input: u64| (1_000 * input.min(sample_max)).checked_div(prompt.measured);
        if let Some(permille) = usage.input.and_then(permille) {
            self.input_permille.add(permille);
        }
        if let Some(output) = usage.output {
            self.output.add(output.min(sample_max));
        }
    }
}

/// The latest samples of one quantity.
#[derive(Debug, Clone)]
struct Series(VecDeque<u64>);

impl Series {
    fn add(&mut self, sample: u64) {
        if self.0.len() >= DATA.estimate.samples {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// Returns the mean without the largest sample, so that a single outlier has no effect.
    fn level(&self) -> u64 {
        let (sum, largest) = (self.0.iter().sum::<u64>(), self.0.iter().max().unwrap_or(&0));
        (sum - largest).checked_div(self.0.len() as u64 - 1).unwrap_or(sum)
    }
}

/// The knowledge that responses have given about one resource.
#[derive(Debug, Default)]
pub struct Estimates {
    classes: BTreeMap<Class, History>,
    /// The history of each billed lane, the most recently updated first. They keep one tenant's
    /// long conversations out of another's bill.
    lanes: VecDeque<((String, Class), History)>,
    /// A response has shown that the server is the provider itself.
    is_identified: bool,
    /// `None` until the headers have shown whether the provider counts the maximum output.
    counts_maximum: Option<bool>,
    /// True after a 429 for tokens. To count only the prompt may have been too little, so the
    /// estimates are cautious.
    has_run_out: bool,
    /// The capacities that rejections have named, and until when they apply.
    rejected: Option<(Caps, Instant)>,
}

impl Estimates {
    /// Returns the estimate for a request, which is zero if it has no prompt.
    pub fn estimate(&mut self, request: &Request, resource: &Definition, now: Instant) -> Tokens {
        let Some(prompt) = request.prompt else { return Tokens::default() };
        let on_arrival = self.arrival_charge(request, resource).filter(|_| !resource.is_billed());
        let load = on_arrival.unwrap_or_else(|| {
            let reserved = self.reserved(request, resource);
            let history = self.history(request, prompt);
            let input = prompt.measured.saturating_mul(history.input_permille.level());
            let expected = history.output.level().min(prompt.maximum.unwrap_or(u64::MAX));
            let expected = if request.endpoint == Endpoint::Generate { expected } else { 0 };
            Tokens { input: input.div_ceil(1_000), output: expected.max(reserved) }
        });
        self.rejected_caps(now).with_limits(&resource.limits).apply(load)
    }

    /// Learns from a rejection's cost and capacity, for a resource that cannot be read.
    pub fn note_rejection(&mut self, excess: (u64, u64), load: Tokens, now: Instant) {
        let caps = self.rejected_caps(now).with_rejection(excess, load);
        self.rejected = Some((caps, now + REJECTION_KEPT));
    }

    pub(super) fn rejected_caps(&self, now: Instant) -> Caps {
        self.rejected.filter(|(_, until)| now < *until).map(|(caps, _)| caps).unwrap_or_default()
    }

    /// Returns what the provider charges on arrival and never corrects, unless the resource's
    /// limits need the real usage.
    pub(super) fn arrival_charge(
        &self,
        request: &Request,
        resource: &Definition,
    ) -> Option<Tokens> {
        let (rule, prompt) = (request.reservation?, request.prompt?);
        let charge = Tokens { input: prompt.measured, output: self.reserved(request, resource) };
        let may_count_output = self.has_run_out && self.counts_maximum == Some(false);
        (rule.on_arrival
            && request.output_weight == 1
            && !may_count_output
            && self.is_provider(request)
            && resource.only_mirrors_provider())
        .then(|| Caps::default().with_limits(&resource.limits).apply(charge))
    }

    /// Returns the tokens to report for an unfinished response, of which `text` tokens have passed.
    /// `lane` is present if the lease has spend or budgets.
    pub(super) fn guess(
        &self,
        request: &Request,
        prompt: Prompt,
        lane: Option<&str>,
        text: u64,
    ) -> Tokens {
        let history = self.history_in(lane, request, prompt);
        Tokens {
            input: prompt.measured.saturating_mul(history.input_permille.level()).div_ceil(1_000),
            output: history.output.level().max(text).min(prompt.maximum.unwrap_or(u64::MAX)),
        }
    }

    pub(super) fn usual_output(&self, request: &Request, prompt: Prompt, lane: &str) -> u64 {
        self.history_in(Some(lane), request, prompt).output.level()
    }

    /// `lane` is present if the lease has spend or budgets.
    pub(super) fn learn(&mut self, request: &Request, usage: Usage, lane: Option<&str>) {
        let Some(prompt) = request.prompt else { return };
        self.history(request, prompt).add(prompt, usage);

        let Some(lane) = lane.filter(|_| usage != Usage::UNKNOWN) else { return };
        let key = (lane.to_owned(), Class::of(request, prompt));
        let at = self.lanes.iter().position(|(each, _)| *each == key);
        let own = at.and_then(|at| self.lanes.remove(at));
        let mut history = own.map_or_else(|| History::new(prompt), |(_, history)| history);
        history.add(prompt, usage);
        self.lanes.push_front((key, history));
        self.lanes.truncate(DATA.estimate.lane_series_max);
    }

    /// Returns true if the server is the provider itself, and not merely compatible with it.
    pub(super) fn identify(&mut self, request: &Request, headers: &HeaderMap) -> bool {
        let identity = request.provider.identity.as_ref();
        self.is_identified |= identity.is_some_and(|own| headers.contains_key(&own.header));
        self.is_provider(request)
    }

    /// Learns whether the provider counts the maximum. `input` is the least that it can have counted.
    pub(super) fn check_reservation(
        &mut self,
        request: &Request,
        status: u16,
        quotas: &[Quota],
        input: u64,
    ) {
        let Some((rule, prompt)) = request.reservation.zip(request.prompt) else { return };
        let evidence = Evidence { rule, prompt, quotas };
        self.has_run_out |= status == 429 && evidence.lacks_tokens();
        self.counts_maximum = match status {
            429 if evidence.confirms() => Some(true),
            200..300 if evidence.refutes(input) => Some(false),
            200..300 if evidence.suggests() => self.counts_maximum.or(Some(true)),
            _ => self.counts_maximum,
        };
    }

    fn is_provider(&self, request: &Request) -> bool {
        self.is_identified || request.is_identified
    }

    fn reserved(&self, request: &Request, resource: &Definition) -> u64 {
        let Some((rule, prompt)) = request.reservation.zip(request.prompt) else { return 0 };
        let is_assumed = self.has_run_out
            || !rule.doubtful
            || may_have_small_cap(resource, prompt.maximum.unwrap_or(0));
        let reserves = self.counts_maximum.unwrap_or(is_assumed && self.is_provider(request));
        if reserves { rule.output(prompt) } else { 0 }
    }

    fn history(&mut self, request: &Request, prompt: Prompt) -> &mut History {
        self.classes.entry(Class::of(request, prompt)).or_insert_with(|| History::new(prompt))
    }

    /// Returns the history of a lane, or without one that of the whole class.
    fn history_in(
        &self,
        lane: Option<&str>,
        request: &Request,
        prompt: Prompt,
    ) -> Cow<'_, History> {
        let class = Class::of(request, prompt);
        let known = match lane {
            Some(lane) => {
                let own = self.lanes.iter().find(|(key, _)| key.1 == class && key.0 == lane);
                own.map(|(_, history)| history)
            }
            None => self.classes.get(&class),
        };
        known.map_or_else(|| Cow::Owned(History::new(prompt)), Cow::Borrowed)
    }
}

/// Returns true if the resource may have a cap that its first requests could overrun.
fn may_have_small_cap(resource: &Definition, maximum: u64) -> bool {
    let is_unknown = resource.limits.is_empty() && !resource.is_assumed_uncapped;
    is_unknown || small_cap(resource, maximum).is_some()
}
