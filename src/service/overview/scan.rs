//! Computes the overview of one placement, a few resources under each lock of the state.
//!
//! It reads the defined resources, and the instances that have leases or had a recent event. Its time
//! does not depend on the number of idle instances.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

use ratequeue_api::overview::{Overview, OverviewFigures, OverviewRow, PlacementTotals};
use ratequeue_limiter::{
    BudgetEntry, Grants, NamePattern, ResourceFilter, ResourceName, ResourceSpec, ResourceUsage,
    ResourceView,
};
use ratequeue_raft::Group;

use super::query::{OverviewQuery, OverviewState};
use crate::node::slow_reads::PIECE;
use crate::service::first::First;
use crate::service::wire_pause;
use crate::telemetry::stats::{Minute, RECENT_S, Stats, ratio};

/// Maximum number of instances without leases that are listed for their recent events.
const RECENT_MAX: usize = 1_000;
/// Maximum number of further instances that a search lists.
const FOUND_MAX: usize = 50;
/// A minute, and the window of the rate in its first second.
const TREND_S: u64 = 60 + RECENT_S;

/// The first rows of a placement that pass the filters.
struct Rows<'a> {
    placement: &'a str,
    query: &'a OverviewQuery,
    first: First<OverviewRow>,
    matching: u64,
}

impl<'a> Rows<'a> {
    fn new(placement: &'a str, query: &'a OverviewQuery) -> Self {
        let by_cursor = |one: &OverviewRow, other: &OverviewRow| one.cursor.cmp(&other.cursor);
        Self { placement, query, first: First::new(by_cursor, query.max), matching: 0 }
    }

    fn add(&mut self, name: &ResourceName, state: OverviewState, figures: Option<OverviewFigures>) {
        if self.query.state.is_some_and(|wanted| wanted != state) || !self.query.finds(name) {
            return;
        }
        self.matching += 1;
        let mut row = OverviewRow::default();
        row.cursor = self.query.cursor(name, figures.as_ref());
        if row.cursor > self.query.after {
            (row.name, row.placement) = (name.as_str().to_owned(), self.placement.to_owned());
            (row.state, row.figures) = (state.name().to_owned(), figures);
            self.first.add(row);
        }
    }

    fn finish(self, totals: PlacementTotals) -> Overview {
        let (mut page, more) = (Overview::default(), self.first.added > self.query.max);
        page.items = self.first.into_sorted();
        page.next_cursor = page.items.last().filter(|_| more).map(|row| row.cursor.clone());
        page.matching = self.matching;
        page.placements.insert(self.placement.to_owned(), totals);
        page
    }
}

/// Lists the names that this node's copy of the catalog has for a placement.
pub fn names_only(catalog: &Group, placement: &str, query: &OverviewQuery) -> Overview {
    let (mut rows, mut totals) = (Rows::new(placement, query), PlacementTotals::default());
    totals.unknown = true;
    let mut after = None;
    loop {
        let claims = catalog.read(|state| state.claims(after.as_ref(), PIECE));
        let Some(last) = claims.last() else { return rows.finish(totals) };
        after = Some(last.resource.clone());
        let own = claims.iter().filter(|claim| claim.placement.as_str() == placement);
        let names = own.map(|claim| &claim.resource);
        for name in names.filter(|name| !name.is_template() && query.may_read(name)) {
            totals.resources += 1;
            rows.add(name, OverviewState::Unknown, None);
        }
    }
}

/// Lists the resources of a group that is current on this node.
pub fn current(group: &Group, stats: &Stats, query: &OverviewQuery) -> Overview {
    stats.refresh(group);
    let mut minutes = stats.last_minute(group.name());
    minutes.retain(|(name, _)| query.may_read(name));
    let mut scan = Scan {
        group,
        stats,
        query,
        rows: Rows::new(group.name(), query),
        minutes: &minutes,
        listed: BTreeSet::new(),
        budgets: BTreeSet::new(),
        patterns: Vec::new(),
        sums: Sums::default(),
    };
    scan.add_defined_and_busy();
    scan.add_recent();

    let mut totals = PlacementTotals::default();
    let Sums { resources, queue_depth, held } = scan.sums;
    (totals.resources, totals.queue_depth, totals.held) =
        (resources, Some(queue_depth), Some(held));
    totals.granted_per_s = Some(ratio(minutes.iter().map(|(_, it)| it.granted).sum(), RECENT_S));
    totals.recorded_s = stats.recorded_s(group.name());
    // A search does not change the totals.
    scan.add_found();
    scan.finish(totals)
}

#[derive(Debug, Default, Clone, Copy)]
struct Sums {
    resources: u64,
    queue_depth: u64,
    held: u64,
}

struct Scan<'a> {
    group: &'a Group,
    stats: &'a Stats,
    query: &'a OverviewQuery,
    rows: Rows<'a>,
    /// In name order.
    minutes: &'a [(ResourceName, Minute)],
    /// The instances and the recently active resources that were examined.
    listed: BTreeSet<ResourceName>,
    /// The budget entries of all definitions.
    budgets: BTreeSet<BudgetEntry>,
    /// The `match` of each template.
    patterns: Vec<NamePattern>,
    sums: Sums,
}

fn minute_of<'a>(minutes: &'a [(ResourceName, Minute)], name: &ResourceName) -> Option<&'a Minute> {
    let at = minutes.binary_search_by(|(other, _)| other.cmp(name)).ok()?;
    minutes.get(at).map(|(_, minute)| minute)
}

impl Scan<'_> {
    fn add_defined_and_busy(&mut self) {
        let mut next = Some(0);
        while let Some(from) = next {
            let mut views;
            (views, next) = self.group.read(|state| state.resources_unless_idle(from, PIECE));
            for ResourceView { spec, .. } in views.iter().filter(|view| view.template.is_none()) {
                self.budgets.extend(spec.budgets.iter().chain(&spec.shadow_budgets).cloned());
            }
            let templates = views.extract_if(.., |view| view.name.is_template());
            self.patterns.extend(templates.filter_map(|template| template.pattern));
            self.add(views);
        }
    }

    /// Adds the instances that had an event in the last minute, those with failures first.
    fn add_recent(&mut self) {
        let minutes = self.minutes;
        let mut recent: Vec<_> =
            minutes.iter().filter(|(name, _)| !self.listed.contains(name)).collect();
        if recent.len() > RECENT_MAX {
            recent.select_nth_unstable_by_key(RECENT_MAX, |(name, minute)| {
                (
                    Reverse((is_failing(minute), minute.troubles.rejected, minute.granted)),
                    name.clone(),
                )
            });
            recent.truncate(RECENT_MAX);
        }
        for chunk in recent.chunks(PIECE) {
            let views = self.group.read(|state| {
                chunk.iter().filter_map(|(name, _)| state.resource(name)).collect::<Vec<_>>()
            });
            self.add(views);
        }
    }

    /// Adds the instances whose name starts with the search, with or without their template's prefix.
    fn add_found(&mut self) {
        let (search, mut left) = (&self.query.search, FOUND_MAX);
        if search.is_empty() {
            return;
        }
        let patterns = std::mem::take(&mut self.patterns);
        let under = patterns.iter().map(|pattern| format!("{}{search}", pattern.prefix()));
        for prefix in [search.clone()].into_iter().chain(under) {
            let filter = ResourceFilter { prefix, ..ResourceFilter::default() };
            let (mut views, _) = self.group.read_now(|state, now| {
                state.resources_matching(&filter, Bound::Unbounded, left, now)
            });
            views.retain(|view| view.template.is_some() && self.query.may_read(&view.name));
            left = left.saturating_sub(views.len());
            self.add(views);
        }
    }

    fn add(&mut self, mut views: Vec<ResourceView>) {
        views.retain(|view| self.query.may_read(&view.name));
        let usages: Vec<_> = self
            .group
            .read_now(|state, now| views.iter().map(|view| state.usage(&view.name, now)).collect());
        for (ResourceView { name, spec, template, .. }, usage) in views.into_iter().zip(usages) {
            let Some(mut usage) = usage else { continue };
            let minute = minute_of(self.minutes, &name);
            if (template.is_some() || minute.is_some()) && !self.listed.insert(name.clone()) {
                continue;
            }
            self.sums.resources += 1;
            self.sums.queue_depth += usage.queue_depth.saturating_sub(usage.queue_duplicates);
            self.sums.held += usage.held;
            self.stats.complete(self.group.name(), &name, &mut usage.limits);
            let figures = figures_of(&spec, &usage, minute.unwrap_or(&Minute::default()));
            self.rows.add(&name, OverviewState::of(&figures, minute), Some(figures));
        }
    }

    /// Adds the figures that do not affect the order, to the rows of the page only.
    fn finish(self, totals: PlacementTotals) -> Overview {
        let Self { group, stats, query, rows, minutes, budgets, .. } = self;
        let mut page = rows.finish(totals);
        let prefixes: BTreeSet<_> = budgets.iter().filter_map(BudgetEntry::prefix).collect();
        for OverviewRow { name, figures, .. } in &mut page.items {
            let (Ok(name), Some(figures)) = (ResourceName::new(name), figures) else { continue };
            figures.is_budget = figures.regional_copies
                || prefixes.iter().any(|prefix| name.as_str().starts_with(prefix))
                || BudgetEntry::new(name.as_str()).is_ok_and(|entry| budgets.contains(&entry));
            let minute = minute_of(minutes, &name);
            if let Some(Minute { rejected_by, rejected_for, .. }) = minute {
                figures.rejected_by = rejected_by.as_ref().map(ToString::to_string);
                let readable = rejected_for.as_ref().filter(|other| query.may_read(other));
                figures.rejected_for = readable.map(ToString::to_string);
            }
            if figures.queue_depth > 0 {
                let head = group.read_now(|state, now| state.queue_head(&name, now));
                figures.head = head.map(|head| (query.wire_head)(&head, group.name()));
            }
            if figures.queue_depth > 0 || minute.is_some() {
                [figures.queue_depth_series, figures.granted_series] =
                    stats.trend(group.name(), &name, TREND_S);
            }
        }
        page
    }
}

/// Rejections by a resource's own limits do not count: they are routine for clients that never wait.
fn is_failing(Minute { troubles, rejected_by, .. }: &Minute) -> bool {
    troubles.timed_out + troubles.throttled + troubles.rejected_as_budget > 0
        || rejected_by.is_some()
}

fn figures_of(spec: &ResourceSpec, usage: &ResourceUsage, minute: &Minute) -> OverviewFigures {
    let (mut figures, troubles) = (OverviewFigures::default(), minute.troubles);
    (figures.queue_depth, figures.held) = (usage.queue_depth, usage.held);
    figures.granted_per_s = ratio(minute.granted, RECENT_S);
    figures.wait_ms = troubles.wait_ms.max(usage.oldest_wait_ms);
    figures.rejected = troubles.rejected + troubles.rejected_as_budget;
    figures.rejected_as_budget = troubles.rejected_as_budget;
    (figures.timed_out, figures.throttled) = (troubles.timed_out, troubles.throttled);
    figures.failing = is_failing(minute);
    figures.fast_grants = spec.grants == Grants::Fast;
    figures.regional_copies = spec.regional_copies;
    figures.paused = usage.paused.as_ref().map(wire_pause);
    // The first of several equally full limits wins.
    let limits = usage.limits.iter().rev().map(|it| (ratio(it.quota_used, it.paced_quota()), it));
    if let Some((utilization, limit)) = limits.max_by(|(a, _), (b, _)| a.total_cmp(b)) {
        (figures.fullest_limit, figures.utilization) =
            (limit.name.as_str().to_owned(), utilization);
    }
    figures
}
