//! Compares the usage rows of today and of this month with the leases that have ended.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use ratequeue_limiter::{
    Calendar, CalendarPeriod, LaneName, Load, LogTime, ResourceName, RowName, State, UsageFilter,
    UsageKey, UsageRow, caps, month_of,
};

use super::entry::Entry;
use super::measure::Measure;

const DAY_S: i64 = 24 * 60 * 60;

/// The sums of a row, or an addition to them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sums {
    leases: u64,
    estimated: u64,
    used: u64,
    spend: Option<u64>,
    /// `None` in a row that does not know it.
    estimated_spend: Option<u64>,
    dimensions: BTreeMap<String, u64>,
    billed: BTreeMap<String, u64>,
    unpriced: BTreeSet<String>,
}

/// The effect of one lease on a row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    pub less: Sums,
    pub more: Sums,
}

impl Change {
    /// Returns true if it changes a row, but has no spend.
    pub fn is_unpriced(&self) -> bool {
        self.less.spend.or(self.more.spend).is_none() && *self != Self::default()
    }
}

impl From<Sums> for Change {
    fn from(more: Sums) -> Self {
        Self { less: Sums::default(), more }
    }
}

/// A table of usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Table {
    #[default]
    Daily,
    Monthly,
}

impl Table {
    /// The day in the key of the row that includes `day`.
    fn key_day(self, day: i32) -> i32 {
        if self == Self::Daily { day } else { month_of(day).0 }
    }

    fn rows(self, state: &State) -> usize {
        if self == Self::Daily { state.usage_rows() } else { state.monthly_rows() }
    }

    fn page(
        self,
        state: &State,
        after: Option<&UsageKey>,
        max: usize,
    ) -> (Vec<UsageRow>, Option<UsageKey>) {
        let all = UsageFilter { prefix: String::new(), lane: None, from: i32::MIN, to: i32::MAX };
        let read = if self == Self::Daily { State::daily_usage } else { State::monthly_usage };
        read(state, &all, after, max)
    }

    fn read(
        self,
        state: &State,
        resource: &ResourceName,
        lane: &LaneName,
        day: i32,
    ) -> Option<Sums> {
        let (resource, lane) =
            (RowName::new(resource.as_str()).ok()?, RowName::new(lane.as_str()).ok()?);
        let key = UsageKey { resource, lane, day: self.key_day(day) };
        let after = UsageKey { day: key.day.checked_sub(1)?, ..key.clone() };
        self.page(state, Some(&after), 1).0.pop().filter(|row| row.key == key).map(Sums::from)
    }
}

/// The recount of one day's changes to a table.
#[derive(Debug, Default)]
pub struct Daily {
    table: Table,
    /// The day, and the generation of its period; `None` while any usage has yet to be dated.
    day: Option<(i32, u64)>,
    /// A row can expire from this time on, if the day has still not ended.
    valid_until: LogTime,
    overflow: u64,
    /// The rows before the present entry, by resource and lane.
    rows: HashMap<String, HashMap<String, Sums>>,
    /// The resources that may have other rows than those.
    incomplete: HashSet<ResourceName>,
    /// The additions of the present entry; `None` for one that is unknown.
    additions: BTreeMap<(ResourceName, LaneName), Vec<Option<Change>>>,
}

impl Daily {
    /// Starts from the rows of a state. O(rows).
    pub fn new(table: Table, state: &State) -> Self {
        let (mut daily, mut dated, mut after) = (Self { table, ..Self::default() }, 0, None);
        let is_ready = table == Table::Daily || state.has_months();
        let Some((day, ends_at)) = today(state).filter(|_| is_ready) else { return daily };
        loop {
            let (rows, next) = table.page(state, after.as_ref(), caps::WORK_PER_COMMAND_MAX);
            dated += rows.len();
            for row in rows.into_iter().filter(|row| row.key.day == table.key_day(day.0)) {
                let lanes = daily.rows.entry(row.key.resource.to_string()).or_default();
                lanes.insert(row.key.lane.to_string(), row.into());
            }
            let Some(next) = next else { break };
            after = Some(next);
        }
        Self {
            day: (dated == table.rows(state)).then_some(day),
            valid_until: ends_at.min(state.now()).after_ms(CalendarPeriod::Day.length_ms()),
            overflow: state.usage_overflow(),
            ..daily
        }
    }

    /// Expects an addition to a row, which may be empty or unknown.
    pub fn add(&mut self, resource: &ResourceName, lane: Option<&LaneName>, more: Option<Change>) {
        let lane = lane.cloned().unwrap_or(LaneName::DEFAULT);
        self.additions.entry((resource.clone(), lane)).or_default().push(more);
    }

    /// Accepts an addition to any row of a resource.
    pub fn add_to_unknown_lane(&mut self, resource: &ResourceName) {
        self.rows.remove(resource.as_str());
        self.incomplete.insert(resource.clone());
    }

    /// Returns true if all rows are read again after the entry.
    pub fn restarts(&self) -> bool {
        self.day.is_none()
    }

    /// Returns true if a row may have usage but no spend. Its first spend adds all of it to its month.
    pub fn may_be_unpriced(&self, resource: &ResourceName, lane: Option<&LaneName>) -> bool {
        let lane = lane.cloned().unwrap_or(LaneName::DEFAULT);
        match self.rows.get(resource.as_str()).and_then(|lanes| lanes.get(lane.as_str())) {
            Some(row) => row.spend.is_none() && *row != Sums::default(),
            None => self.incomplete.contains(resource),
        }
    }

    /// Reads all rows again after the entry, if it has added to an unknown one.
    pub fn restart_if(&mut self, has_added: bool) {
        self.day.take_if(|_| has_added);
    }

    /// Ends an entry, and returns its wrong rows.
    pub fn finish(&mut self, state: &State) -> Vec<(ResourceName, String)> {
        let Some(((day, _), _)) = today(state).filter(|(day, _)| self.day == Some(*day)) else {
            *self = Self::new(self.table, state);
            return Vec::new();
        };
        let (table, is_full) = match self.table {
            Table::Daily => ("daily", self.overflow < state.usage_overflow()),
            Table::Monthly => ("monthly", state.monthly_rows() >= caps::MONTHLY_ROWS_MAX),
        };
        let mut found = Vec::new();
        for ((resource, lane), additions) in std::mem::take(&mut self.additions) {
            let row = self.table.read(state, &resource, &lane, day);
            let has_overflowed = row.is_none() && is_full;
            let lanes = self.rows.entry(resource.to_string()).or_default();
            let row = row.unwrap_or_default();
            let before = lanes.insert(lane.to_string(), row.clone());
            let before = before.or((!self.incomplete.contains(&resource)).then(Sums::default));
            let due = before.and_then(|before| {
                additions.into_iter().try_fold(before, |sums, change| {
                    let Change { less, more } = change?;
                    Some(sums.combine(less, u64::saturating_sub).combine(more, u64::saturating_add))
                })
            });
            if let Some(due) = due.filter(|_| !has_overflowed && state.now() < self.valid_until)
                && let Some(difference) = row.difference(&due)
            {
                found.push((
                    resource,
                    format!("the {table} usage of the lane {lane} has {difference}"),
                ));
            }
        }
        self.overflow = state.usage_overflow();
        found
    }
}

impl Sums {
    /// The addition for a lease that was released or has expired.
    pub fn of_lease(usage: &Load, spend: Option<u64>, measure: Measure) -> Self {
        Self {
            leases: 1,
            estimated: measure.is_estimated.into(),
            used: usage.total(),
            spend,
            estimated_spend: spend.and(Some(measure.estimated_spend)),
            dimensions: usage.dimensions().map(|(name, units)| (name.to_string(), units)).collect(),
            billed: measure.billed,
            unpriced: measure.unpriced,
        }
    }

    /// The addition for the release of an expired lease.
    pub fn of_excess(used: u64, spend: Option<u64>, dimensions: BTreeMap<String, u64>) -> Self {
        Self { used, spend, dimensions, ..Self::default() }
    }

    fn combine(mut self, more: Self, operation: fn(u64, u64) -> u64) -> Self {
        let add = |sum: &mut u64, units| *sum = operation(*sum, units).min(caps::LOAD_MAX);
        add(&mut self.leases, more.leases);
        add(&mut self.estimated, more.estimated);
        add(&mut self.used, more.used);
        more.spend.into_iter().for_each(|spend| add(self.spend.get_or_insert(0), spend));
        add(self.estimated_spend.get_or_insert(0), more.estimated_spend.unwrap_or(0));
        for (name, units) in more.dimensions {
            add(self.dimensions.entry(name).or_default(), units);
        }
        for (name, units) in more.billed {
            add(self.billed.entry(name).or_default(), units);
        }
        self.unpriced.extend(more.unpriced);
        self
    }

    /// Describes the first sum that differs.
    fn difference(&self, due: &Self) -> Option<String> {
        let totals = [
            ("leases", self.leases, due.leases),
            ("estimated", self.estimated, due.estimated),
            ("used", self.used, due.used),
            ("spend", self.spend.unwrap_or(0), due.spend.unwrap_or(0)),
            (
                "estimated spend",
                self.estimated_spend.unwrap_or(0),
                self.estimated_spend.and(due.estimated_spend).unwrap_or(0),
            ),
        ];
        let wrong = totals.into_iter().find(|(_, sum, due)| sum != due);
        let total = wrong.map(|(name, sum, due)| format!("{name} {sum} instead of {due}"));
        let is_full = self.unpriced.len() >= caps::BILLED_DIMENSIONS_MAX;
        let lacks_other_prices = self.unpriced != due.unpriced && !is_full;
        total
            .or_else(|| {
                difference(&self.dimensions, &due.dimensions, caps::DIMENSIONS_PER_LOAD_MAX)
            })
            .or_else(|| {
                let wrong = difference(&self.billed, &due.billed, caps::BILLED_DIMENSIONS_MAX)?;
                Some(format!("billed {wrong}"))
            })
            .or_else(|| {
                let describe =
                    || format!("unpriced {:?} instead of {:?}", self.unpriced, due.unpriced);
                lacks_other_prices.then(describe)
            })
    }
}

/// Describes the first dimension that differs. A row with `max` dimensions takes no further one.
fn difference(
    row: &BTreeMap<String, u64>,
    due: &BTreeMap<String, u64>,
    max: usize,
) -> Option<String> {
    row.keys().chain(due.keys().filter(|_| row.len() < max)).find_map(|name| {
        let [sum, due] = [row, due].map(|sums| sums.get(name).copied().unwrap_or(0));
        (sum != due).then(|| format!("{name} {sum} instead of {due}"))
    })
}

impl From<UsageRow> for Sums {
    fn from(row: UsageRow) -> Self {
        let UsageRow { leases, estimated, used, spend, estimated_spend, dimensions, .. } = row;
        let (billed, unpriced) = (row.billed, row.unpriced);
        Self { leases, estimated, used, spend, estimated_spend, dimensions, billed, unpriced }
    }
}

/// The day on which an entry counts each lease in a row of its own, if that is certain.
pub fn known_day(entry: Entry<'_>) -> Option<(i32, u64)> {
    let is_certain = !entry.reports_period && entry.state.usage_overflow() == 0;
    today(entry.state).filter(|_| is_certain).map(|(day, _)| day)
}

/// The current day with its generation, and its end.
fn today(state: &State) -> Option<((i32, u64), LogTime)> {
    let period = state.periods().get(&Calendar::UTC_DAYS)?;
    let day = i32::try_from(period.number?.div_euclid(DAY_S)).ok()?;
    Some(((day, period.generation), period.ends_at))
}
