//! A global budget with copies in three regions. Each region has two nodes, whose replicas of the
//! global group may lag. An argument named `at` is a pair of a region and a node.
//!
//! A region charges its own copy of a budget, and sends those charges to the global group in
//! numbered *reports*. A report stays *open* until the region has confirmed that it was applied.
//! The region learns of other regions' charges from *views*: snapshots of the budget that a node
//! reads from its replica. A `Call` is an acquire together with such views.

mod cases;
mod clocks;
mod random;
mod restore;
mod stored;

use ratequeue_limiter::{
    Acquire, Algorithm, BeginPeriod, BudgetEntry, BudgetView, Calendar, CalendarPeriod, Call,
    ChargeBudgets, Command, Cost, LaneName, LeaseId, LimitDraft, Load, LogTime, Outcome, Placement,
    Receipt, Refusal, Release, Reply, ResourceName, ResourceSpec, State, SyncBudgets, TtlMs,
    ZoneName,
};

use super::{Group, rate, resource, slots, spec};

/// The quota of each tenant's budget in one period.
const CAP: u64 = 100;
const REGIONS: usize = 3;

/// The global group, which owns the budgets, and the regions that charge them.
struct World {
    global: Group,
    /// The entries of the global group, for its replicas.
    log: Vec<(LogTime, Command)>,
    regions: Vec<Region>,
    period: CalendarPeriod,
    now: LogTime,
}

struct Region {
    name: Placement,
    group: Group,
    /// Each node's replica of the global group.
    replicas: [Group; 2],
}

fn budget_spec(cap: u64, period: CalendarPeriod) -> ResourceSpec {
    let limit = LimitDraft { period: Some(period), ..rate(Algorithm::FixedWindow, cap, 0) };
    ResourceSpec { regional_copies: true, ..spec(limit, &[]) }
}

/// The name of the budget to which the requests of a lane are charged.
fn tenant(lane: &str) -> ResourceName {
    resource(&format!("tenant:{lane}"))
}

/// Predicts a later period, and returns its number and remaining milliseconds. In these tests,
/// periods have their nominal length, and are numbered by their start in seconds.
fn predict_period(calendar: &Calendar, number: i64, overdue_ms: u64) -> Option<(i64, u64)> {
    let length_ms = calendar.period.length_ms();
    let skipped_s = (1 + overdue_ms / length_ms) * length_ms / 1000;
    Some((number + i64::try_from(skipped_s).ok()?, length_ms - overdue_ms % length_ms))
}

impl Region {
    fn new(nth: usize, level: u32) -> Self {
        let budgets = vec![BudgetEntry::new("tenant:{lane=default}").unwrap()];
        Self {
            name: Placement::new(&format!("region-{nth}")).unwrap(),
            group: Group::at_level(
                level,
                &ResourceSpec { budgets, ..spec(slots(1 << 20, Cost::One), &[]) },
            ),
            replicas: [level; 2].map(Group::empty_at),
        }
    }
}

impl World {
    fn new(period: CalendarPeriod) -> Self {
        Self::at_level(ratequeue_limiter::LEVEL_MAX, period)
    }

    fn at_level(level: u32, period: CalendarPeriod) -> Self {
        let regions = (0..REGIONS).map(|nth| Region::new(nth, level)).collect();
        let mut world = Self {
            global: Group::empty_at(level),
            log: Vec::new(),
            regions,
            period,
            now: LogTime(0),
        };
        let put = world.global.put("tenant:*", &budget_spec(CAP, period));
        world.commit(put).unwrap();
        world.begin_period(world.period_number());
        world.catch_up_all();
        world
    }

    /// The number of the current period.
    fn period_number(&self) -> i64 {
        let length_ms = self.period.length_ms();
        (self.now.0 / 1000 / length_ms * length_ms / 1000).try_into().unwrap()
    }

    fn begin_period(&mut self, number: i64) {
        let (period, length_ms) = (self.period, self.period.length_ms());
        let calendar = Calendar { period, zone: ZoneName::UTC };
        let remaining_ms = length_ms - self.now.0 / 1000 % length_ms;
        self.commit(Command::BeginPeriod(BeginPeriod { calendar, number, remaining_ms })).unwrap();
    }

    /// Advances the time, and begins a new period if the current one has ended.
    fn advance_ms(&mut self, ms: u64) {
        let before = self.period_number();
        self.now = self.now.after_ms(ms);
        if self.period_number() != before {
            self.begin_period(self.period_number());
        }
    }

    /// Applies a command in the global group. No replica has it yet.
    fn commit(&mut self, command: Command) -> Outcome {
        self.log.push((self.now, command.clone()));
        self.global.now = self.now;
        let outcome = self.global.apply_one(command);
        self.global.state.check().unwrap();
        outcome
    }

    /// Applies a command in a region.
    fn apply_in_region(&mut self, region: usize, command: Command) -> Outcome {
        let group = &mut self.regions[region].group;
        group.now = self.now;
        let outcome = group.apply_one(command);
        group.state.check().unwrap();
        assert_eq!(group.state.defects(), 0);
        outcome
    }

    /// Applies up to `entries` more entries of the global log to a node's replica.
    fn catch_up(&mut self, (region, node): (usize, usize), entries: usize) {
        let replica = &mut self.regions[region].replicas[node];
        for (at, command) in self.log.iter().skip(replica.index.try_into().unwrap()).take(entries) {
            replica.now = *at;
            replica.apply(vec![command.clone()]);
        }
    }

    fn catch_up_all(&mut self) {
        (0..2 * REGIONS).for_each(|nth| self.catch_up((nth / 2, nth % 2), usize::MAX));
    }

    /// Reads these budgets from a node's replica, and keeps the views that its region needs.
    /// `is_confirmed` is true if the views are sent with the confirmation of the open report.
    fn views(
        &self,
        (region, node): (usize, usize),
        names: Vec<ResourceName>,
        is_confirmed: bool,
    ) -> Vec<BudgetView> {
        let Region { group, replicas, .. } = &self.regions[region];
        let Group { state, index, .. } = &replicas[node];
        let views =
            names.iter().map(|name| state.budget_view(name, *index, self.now, predict_period));
        views.filter(|view| group.state.needs_view(view, is_confirmed, self.now)).collect()
    }

    /// Builds an acquire as a node does.
    fn build_call(&mut self, at: (usize, usize), lane: &str, load: u64) -> Call {
        let group = &mut self.regions[at.0].group;
        let (lane, ttl_ms) = (LaneName::new(lane).ok(), TtlMs::new(900_000).ok());
        let acquire = Acquire { lane, ttl_ms, ..group.acquire("api", load) };
        let names = group.state.foreign_budgets(&acquire);
        Call { views: self.views(at, names, false), ..Call::new(acquire, 1) }
    }

    fn submit(&mut self, region: usize, call: Call) -> Result<LeaseId, Refusal> {
        let Reply::Acquired(lease) = self.apply_in_region(region, Command::Call(call))? else {
            panic!()
        };
        Ok(lease.id)
    }

    fn acquire(&mut self, at: (usize, usize), lane: &str, load: u64) -> Result<LeaseId, Refusal> {
        let call = self.build_call(at, lane, load);
        self.submit(at.0, call)
    }

    fn release(&mut self, region: usize, lease: LeaseId, used: u64) {
        let release = Release::new(lease, Some(Load::Scalar(used)));
        self.apply_in_region(region, Command::Release(release)).unwrap();
    }

    /// Builds the command with which a region's leader confirms its previous usage report and opens
    /// the next one.
    fn build_sync(&self, at: (usize, usize)) -> SyncBudgets {
        let Region { name, group, replicas } = &self.regions[at.0];
        let Group { state, index, .. } = &replicas[at.1];
        let receipt = Receipt { number: state.last_report_of(name.as_str()), index: *index };
        let views = self.views(at, group.state.reported_budgets(), true);
        SyncBudgets { receipt: Some(receipt), views }
    }

    /// A region's open usage report, as a command for the global group.
    fn report(&self, region: usize) -> Option<ChargeBudgets> {
        self.regions[region].group.state.report(&self.regions[region].name)
    }

    /// Exchanges reports until no region has anything left to report. Returns the number of rounds.
    fn exchange_reports(&mut self) -> usize {
        for round in 0..100 {
            self.catch_up_all();
            for region in 0..REGIONS {
                self.apply_in_region(region, Command::SyncBudgets(self.build_sync((region, 0))))
                    .unwrap();
            }
            let reports: Vec<_> = (0..REGIONS).filter_map(|region| self.report(region)).collect();
            if reports.is_empty() {
                return round;
            }
            reports.into_iter().for_each(|it| _ = self.commit(Command::ChargeBudgets(it)).unwrap());
        }
        panic!("the regions keep reporting");
    }

    /// The usage of a tenant's budget, as the global group knows it.
    fn used(&self, lane: &str) -> u64 {
        self.global.state.usage(&tenant(lane), self.now).map_or(0, |usage| usage.limits[0].used)
    }

    /// Rebuilds a region's state from its stored records.
    fn restart(&mut self, region: usize) {
        let state = &mut self.regions[region].group.state;
        let stored = |record| postcard::from_bytes(&postcard::to_stdvec(&record).unwrap()).unwrap();
        let mut rebuilt = State::from_records(state.to_records().map(stored)).unwrap();
        assert_eq!(rebuilt.digest(), state.digest());
        *state = rebuilt;
    }
}
