//! Lists the daily and monthly usage of all groups.
//!
//! Rows outlive their resource, so a name that has moved can have a row for one lane and day in two
//! groups. Each group also has its own overflow row. Rows with the same key are summed. Each group
//! returns its first rows after the cursor, so every part of a sum is on the same page.
//!
//! Usage is billed, so a replica is read only after it has caught up with its leader.

use futures::future::OptionFuture;
use ratequeue_limiter::{
    NamePattern, RegionRemoval, RegionRestore, RowKind, RowName, UsageFilter, UsageGap, UsageKey,
    UsagePeriod, UsageRow, caps,
};
use ratequeue_raft::Group;

use super::Service;
use super::error::ServiceError;
use super::lists::{ask_regions, cut};
pub use crate::node::peer_calls::UsageQuery;
use crate::node::peer_calls::{GroupUsage, PeerAnswer, PeerCall};
use crate::node::slow_reads::PIECE;

/// Rows of all groups, in the order of their keys.
#[derive(Debug, Default)]
pub struct UsagePage {
    pub rows: Vec<UsageRow>,
    /// Another page follows.
    pub more: bool,
    /// Placements that did not respond.
    pub unreachable: Vec<String>,
    /// The days that may lack usage, as one range for each cause.
    pub gaps: Vec<UsageGap>,
    /// The removed regions that may have had usage in these days.
    pub removals: Vec<RegionRemoval>,
    /// The restores that may have lost usage of these days.
    pub restores: Vec<RegionRestore>,
}

impl Service {
    /// Lists the usage of one placement, or of all. `render` builds the response on the thread that
    /// reads the page.
    ///
    /// # Errors
    /// The placement is unknown, this node's region is unavailable, or too many lists are queued.
    pub async fn list_usage<T: Send + 'static>(
        &self,
        period: UsagePeriod,
        placement: Option<&str>,
        query: UsageQuery,
        render: impl FnOnce(UsagePage) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let member = self.node.joined_member()?;
        placement.map(|name| member.check_region(name)).transpose()?;
        let is_wanted = |name: &str| placement.is_none_or(|only| only == name);
        let (region, global) = (member.region.clone(), member.global.clone());
        let of_global = OptionFuture::from(is_wanted(global.name()).then(|| global.read_barrier()));
        let (of_region, of_global) = tokio::join!(region.read_barrier(), of_global);
        of_region?;

        let others = member.regions.others().into_iter().filter(|name| is_wanted(name)).collect();
        let call = PeerCall::UsageBy(period, query.clone());
        let mut parts = ask_regions(member, others, &call, usage_in).await;
        let (mut removals, mut restores) = global.read(|state| {
            (state.removals(period, &query.filter), state.restores_in(period, &query.filter))
        });
        let pending = member.restore.clone().filter(|it| it.touches(period, &query.filter));
        restores.extend(pending.filter(|it| !restores.contains(it)));
        restores.retain(|restore| restore.is_of_cluster() || is_wanted(restore.region.as_str()));
        removals.retain(|removal| is_wanted(removal.region.as_str()));
        let mut own = vec![(region, true), (global, matches!(of_global, Some(Ok(_))))];
        own.retain(|(group, _)| is_wanted(group.name()));
        let read = move || {
            for (group, is_current) in own {
                parts.push((
                    is_current.then(|| usage_of(&group, period, &query)),
                    group.name().to_owned(),
                ));
            }
            render(UsagePage { removals, restores, ..merge(parts, query.max) })
        };
        Ok(self.node.lists.run(read).await?)
    }

    /// Lists the usage of this node's region.
    ///
    /// # Errors
    /// As [`Service::list_usage`].
    pub async fn region_usage(
        &self,
        period: UsagePeriod,
        query: UsageQuery,
    ) -> Result<GroupUsage, ServiceError> {
        let region = self.node.joined_member()?.region.clone();
        region.read_barrier().await?;
        Ok(self.node.lists.run(move || usage_of(&region, period, &query)).await?)
    }
}

fn usage_in(answer: PeerAnswer) -> Option<GroupUsage> {
    if let PeerAnswer::UsageBy(usage) = answer { Some(usage) } else { None }
}

/// Reads a page from both tables of a group.
fn usage_of(group: &Group, period: UsagePeriod, query: &UsageQuery) -> GroupUsage {
    let (from, to) = group.read(|state| state.monthly_days(period, &query.filter));
    let months = UsageFilter { from, to, ..query.filter.clone() };
    let mut rows =
        rows_of(query, |after| group.read(|state| state.monthly_usage(&months, after, PIECE)));

    if period != UsagePeriod::Month {
        // Without this bound, every page of months would scan all later daily rows.
        let end = rows.get(query.max).map(|row| row.key.clone());
        rows.extend(rows_of(query, |after| {
            let (mut days, last) =
                group.read(|state| state.daily_usage(&query.filter, after, PIECE));
            days.retain(|row| row.kind == RowKind::Day || !(from..=to).contains(&row.key.day));
            (days, last.filter(|last| end.as_ref().is_none_or(|end| last < end)))
        }));
    }
    sum_by_key(&mut rows);
    // The gaps are read last, so that they cover a row that has expired meanwhile.
    let gaps = group.read(|state| state.usage_gaps(period, &query.filter));
    GroupUsage { page: cut(rows, query.max), gaps }
}

/// Reads chunks of one table until it has more readable rows than fit a page.
fn rows_of(
    query: &UsageQuery,
    read: impl Fn(Option<&UsageKey>) -> (Vec<UsageRow>, Option<UsageKey>),
) -> Vec<UsageRow> {
    let UsageQuery { after, max, readable, .. } = query;
    let is_readable = |row: &UsageRow| {
        let name = &row.key.resource;
        let covers = |own: &NamePattern| *name != RowName::OTHER && own.covers(name.as_str());
        readable.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    };

    let (mut rows, mut after) = (Vec::new(), after.clone());
    while rows.len() <= *max {
        let (chunk, last) = read(after.as_ref());
        rows.extend(chunk.into_iter().filter(is_readable));
        after = match readable {
            Some(patterns) => last.and_then(|last| skip_uncovered(last, patterns)),
            None => last,
        };
        if after.is_none() {
            break;
        }
    }
    rows
}

/// Moves a position past the rows that no pattern can match. Returns `None` if no others follow.
fn skip_uncovered(at: UsageKey, patterns: &[NamePattern]) -> Option<UsageKey> {
    let (name, prefixes) = (at.resource.as_str(), patterns.iter().map(NamePattern::prefix));
    if prefixes.clone().any(|prefix| name.starts_with(prefix)) {
        return Some(at);
    }
    let next = prefixes.filter(|prefix| *prefix > name).min()?;
    Some(UsageKey { resource: RowName::new(next).ok()?, lane: RowName::new("").ok()?, day: 0 })
}

fn merge(parts: Vec<(Option<GroupUsage>, String)>, max: usize) -> UsagePage {
    let mut all = UsagePage::default();
    for (page, placement) in parts {
        match page {
            Some(GroupUsage { page, gaps }) => {
                all.gaps.extend(gaps);
                all.more |= page.more;
                all.rows.extend(page.items);
            }
            None => all.unreachable.push(placement),
        }
    }
    all.gaps.sort_unstable();
    all.gaps.dedup_by(|gap, first| {
        let is_same = gap.cause == first.cause;
        if is_same {
            first.to = first.to.max(gap.to);
        }
        is_same
    });
    sum_by_key(&mut all.rows);
    all.more |= all.rows.len() > max;
    all.rows.truncate(max);
    all
}

/// Sorts rows, and sums those with the same key. A month absorbs the daily row of its first day.
fn sum_by_key(rows: &mut Vec<UsageRow>) {
    rows.sort_by(|one, other| one.key.cmp(&other.key));
    rows.dedup_by(|row, sum| {
        let is_same = row.key == sum.key;
        if is_same {
            add(sum, row);
        }
        is_same
    });
}

/// Adds a row with the same key, within the bounds of one row.
fn add(sum: &mut UsageRow, row: &UsageRow) {
    let add = |sum: &mut u64, units| *sum = sum.saturating_add(units).min(caps::LOAD_MAX);
    add(&mut sum.leases, row.leases);
    add(&mut sum.estimated, row.estimated);
    add(&mut sum.used, row.used);
    sum.kind = sum.kind.max(row.kind);
    if let Some(spend) = row.spend {
        let before = if sum.spend.is_some() { sum.estimated_spend } else { Some(0) };
        let both = before.zip(row.estimated_spend);
        sum.estimated_spend =
            both.map(|(one, other)| one.saturating_add(other).min(caps::LOAD_MAX));
        add(sum.spend.get_or_insert(0), spend);
    }
    for (sums, more, max) in [
        (&mut sum.dimensions, &row.dimensions, caps::DIMENSIONS_PER_LOAD_MAX),
        (&mut sum.billed, &row.billed, caps::BILLED_DIMENSIONS_MAX),
    ] {
        for (name, units) in more {
            add(sums.entry(name.clone()).or_default(), *units);
        }
        while sums.len() > max {
            sums.pop_last();
        }
    }
    let unpriced = sum.unpriced.union(&row.unpriced).take(caps::BILLED_DIMENSIONS_MAX);
    sum.unpriced = unpriced.cloned().collect();
}

#[cfg(test)]
mod tests {
    use ratequeue_api::caps::PAGE_ITEMS_MAX;

    use super::*;
    use crate::node::peer_calls::RegionPage;

    /// A row with every number and every dimension at its maximum.
    fn full_row(name: &RowName, initial: char) -> UsageRow {
        let max = caps::LOAD_MAX;
        let names = |count| (0..count).map(|n| format!("{initial}{n:031}"));
        UsageRow {
            key: UsageKey { resource: name.clone(), lane: name.clone(), day: i32::MAX },
            leases: max,
            used: max,
            dimensions: names(caps::DIMENSIONS_PER_LOAD_MAX).map(|name| (name, max)).collect(),
            billed: names(caps::BILLED_DIMENSIONS_MAX).map(|name| (name, max)).collect(),
            unpriced: names(caps::BILLED_DIMENSIONS_MAX).collect(),
            spend: Some(max),
            estimated: max,
            estimated_spend: Some(max),
            kind: RowKind::Day,
        }
    }

    #[test]
    fn the_largest_page_fits_a_peer_frame() {
        let name = RowName::new(&"n".repeat(caps::RESOURCE_NAME_LEN_MAX)).unwrap();
        let items = (0..PAGE_ITEMS_MAX).map(|_| full_row(&name, 'a')).collect();
        let answer = PeerAnswer::UsageBy(GroupUsage {
            page: RegionPage { items, more: true },
            gaps: Vec::new(),
        });
        assert_eq!(PeerAnswer::decode(&answer.encode().unwrap()).unwrap(), answer);
    }

    #[test]
    fn the_overflow_rows_of_all_groups_become_one_bounded_row() {
        let part = |initial| {
            let page = cut(vec![full_row(&RowName::OTHER, initial)], 1);
            (Some(GroupUsage { page, gaps: Vec::new() }), String::new())
        };
        let page = merge(vec![part('b'), part('a'), part('a')], 1);
        assert_eq!((page.rows, page.more), (vec![full_row(&RowName::OTHER, 'a')], false));
    }
}
