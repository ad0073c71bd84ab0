//! Sums rows of usage, and formats them as a table, JSON or CSV.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use ratequeue_api::daily::DailyUsage;
use ratequeue_input::money;
use serde::{Serialize, Serializer};

use crate::cli::names::text_of;
use crate::cli::output::{JsonList, Table, cell, pairs, printable, warn};

/// Maximum number of dimensions with a column in the CSV. Clients choose their names.
const DIMENSION_COLUMNS_MAX: usize = 64;
const SUM_TITLES: [&str; 4] = ["leases", "estimated", "used", "spend"];
const ESTIMATED_SPEND: &str = "estimated_spend";
const UNPRICED: &str = "unpriced";

/// A column that identifies a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Column {
    Day,
    Month,
    Resource,
    Lane,
}

impl Column {
    fn name(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::Month => "month",
            Self::Resource => "resource",
            Self::Lane => "lane",
        }
    }

    fn of(self, row: &DailyUsage) -> &str {
        match self {
            Self::Day => &row.day,
            Self::Month => row.day.rsplit_once('-').map_or(&row.day, |(month, _)| month),
            Self::Resource => &row.resource,
            Self::Lane => &row.lane,
        }
    }
}

/// Units by dimension, sorted by name. Most rows have two, for which a map would need four times the memory.
#[derive(Debug, Default)]
struct Units(Vec<(String, u64)>);

impl Units {
    fn add(&mut self, more: &BTreeMap<String, u64>) {
        if self.is_empty() {
            self.0.reserve_exact(more.len());
        }
        for (name, units) in more {
            let at = self.0.partition_point(|(known, _)| known < name);
            match self.0.get_mut(at).filter(|(known, _)| known == name) {
                Some((_, sum)) => *sum = sum.saturating_add(*units),
                None => self.0.insert(at, (name.clone(), *units)),
            }
        }
    }

    fn get(&self, name: &str) -> u64 {
        self.iter().find(|(known, _)| *known == name).map_or(0, |(_, units)| *units)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn iter(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.0.iter().map(|(name, units)| (name, units))
    }
}

impl Serialize for Units {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

#[derive(Debug, Default, Serialize)]
struct Sum {
    leases: u64,
    used: u64,
    dimensions: Units,
    #[serde(skip_serializing_if = "Option::is_none")]
    spend: Option<u64>,
    estimated: u64,
    /// `None` without spend, or if it is unknown for any row.
    #[serde(skip_serializing_if = "Option::is_none")]
    estimated_spend: Option<u64>,
    #[serde(skip_serializing_if = "Units::is_empty")]
    billed: Units,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unpriced: BTreeSet<String>,
}

impl Sum {
    fn add(&mut self, row: &DailyUsage) {
        let add = |sum: &mut u64, n: u64| *sum = sum.saturating_add(n);
        add(&mut self.leases, row.leases);
        add(&mut self.used, row.used);
        add(&mut self.estimated, row.estimated);
        if let Some(spend) = row.spend {
            let before = if self.spend.is_some() { self.estimated_spend } else { Some(0) };
            self.estimated_spend =
                before.zip(row.estimated_spend).map(|(a, b)| a.saturating_add(b));
            add(self.spend.get_or_insert(0), spend);
        }
        self.dimensions.add(&row.dimensions);
        self.billed.add(&row.billed);
        self.unpriced.extend(row.unpriced.iter().cloned());
    }

    fn unpriced(&self, separator: &str) -> Option<String> {
        let names: Vec<_> = self.unpriced.iter().map(String::as_str).collect();
        (!names.is_empty()).then(|| names.join(separator))
    }

    fn estimate(&self, show: fn(u64) -> String) -> Option<String> {
        self.spend.map(|_| self.estimated_spend.map_or_else(|| "unknown".to_owned(), show))
    }

    fn counts(&self) -> [String; 3] {
        [self.leases, self.estimated, self.used].map(|n| n.to_string())
    }
}

/// Usage, summed by the values of some columns.
#[derive(Debug)]
pub struct Report {
    by: Vec<Column>,
    sums: BTreeMap<Vec<String>, Box<Sum>>,
    total: Sum,
}

impl Report {
    pub fn new(mut by: Vec<Column>) -> Self {
        let mut seen = BTreeSet::new();
        by.retain(|column| seen.insert(column.name()));
        Self { by, sums: BTreeMap::new(), total: Sum::default() }
    }

    pub fn add(&mut self, row: &DailyUsage) {
        let key = self.by.iter().map(|column| column.of(row).to_owned()).collect();
        self.sums.entry(key).or_default().add(row);
        self.total.add(row);
    }

    pub fn is_empty(&self) -> bool {
        self.sums.is_empty()
    }

    fn key_titles(&self) -> impl Iterator<Item = &'static str> {
        self.by.iter().map(|column| column.name())
    }

    /// Formats a table, which ends with the total if it has several rows.
    pub fn table(&self) -> String {
        let has_estimate = self.total.spend.is_some() && self.total.estimated_spend != Some(0);
        let (has_billed, has_unpriced) = (!self.total.billed.is_empty(), self.has_unpriced());
        // The total omits the units, because those of different resources do not add up.
        let row = |mut cells: Vec<String>, sum: &Sum, show: fn(&Units) -> String| {
            cells.resize(self.by.len(), String::new());
            cells.extend(sum.counts());
            cells.extend([cell(sum.spend.map(money::show)), show(&sum.dimensions)]);
            cells.extend(has_estimate.then(|| cell(sum.estimate(money::show))));
            cells.extend(has_billed.then(|| show(&sum.billed)));
            cells.extend(has_unpriced.then(|| cell(sum.unpriced(","))));
            cells
        };
        let titles = self.key_titles().chain(SUM_TITLES).chain(["dimensions"]);
        let titles = titles.chain(has_estimate.then_some(ESTIMATED_SPEND));
        let titles = titles.chain(has_billed.then_some("billed"));
        let titles = titles.chain(has_unpriced.then_some(UNPRICED));
        let mut table = Table::new(&titles.map(str::to_uppercase).collect::<Vec<_>>());
        for (key, sum) in &self.sums {
            let names = key.iter().map(|name| text_of(name)).collect();
            table.push(&row(names, sum, |units| pairs(units.iter())));
        }
        if self.sums.len() > 1 {
            table.push(&row(vec!["(total)".to_owned()], &self.total, |_| String::new()));
        }
        table.finish()
    }

    /// Formats the rows of the API, without the columns that were summed over.
    pub fn json(&self) -> String {
        #[derive(Serialize)]
        struct Row<'a> {
            #[serde(flatten)]
            key: BTreeMap<&'a str, &'a String>,
            #[serde(flatten)]
            sum: &'a Sum,
        }
        let mut list = JsonList::default();
        for (key, sum) in &self.sums {
            list.push(&Row { key: self.key_titles().zip(key).collect(), sum });
        }
        list.finish()
    }

    pub fn csv(&self) -> String {
        let (used, billed) = (largest(&self.total.dimensions), largest(&self.total.billed));
        let mut titles: Vec<_> = self.key_titles().chain(SUM_TITLES).map(str::to_owned).collect();
        titles.extend(used.iter().map(|name| format!("used_{name}")));
        titles.push(ESTIMATED_SPEND.to_owned());
        titles.extend(billed.iter().map(|name| format!("billed_{name}")));
        titles.extend(self.has_unpriced().then(|| UNPRICED.to_owned()));
        let mut text = csv_line(titles);
        self.warn_of_numeric_names();
        let units = |of: &Units, name: &str| of.get(name).to_string();
        for (key, sum) in &self.sums {
            let mut cells = key.clone();
            cells.extend(sum.counts());
            cells.push(sum.spend.map(money::show_fixed).unwrap_or_default());
            cells.extend(used.iter().map(|name| units(&sum.dimensions, name)));
            cells.push(sum.estimate(money::show_fixed).unwrap_or_default());
            cells.extend(billed.iter().map(|name| units(&sum.billed, name)));
            cells.extend(self.has_unpriced().then(|| sum.unpriced(" ").unwrap_or_default()));
            text += &csv_line(cells);
        }
        text
    }

    fn has_unpriced(&self) -> bool {
        !self.total.unpriced.is_empty()
    }

    /// Warns of a name that a spreadsheet would change. Escaping it would change it for programs.
    fn warn_of_numeric_names(&self) {
        let cells = self.sums.keys().flat_map(|key| self.by.iter().zip(key));
        let mut names = cells.filter(|(column, _)| !matches!(column, Column::Day | Column::Month));
        if let Some((column, name)) = names.find(|(_, name)| is_misread(name)) {
            warn(&format!(
                "a spreadsheet may read the {} {name} as a number or a date. Import that column as text",
                column.name()
            ));
        }
    }
}

/// Returns the dimensions that get a column in the CSV.
fn largest(totals: &Units) -> BTreeSet<&String> {
    let mut all: Vec<_> = totals.iter().collect();
    if all.len() > DIMENSION_COLUMNS_MAX {
        warn(&format!(
            "only the {DIMENSION_COLUMNS_MAX} largest dimensions have a column. --json has all"
        ));
    }
    all.sort_by_key(|(_, units)| Reverse(**units));
    all.into_iter().take(DIMENSION_COLUMNS_MAX).map(|(name, _)| name).collect()
}

/// Returns true for a name such as `0042`, `3/4` or `1e5`, but not for a short plain integer.
fn is_misread(name: &str) -> bool {
    let is_plain = name.parse::<u32>().is_ok_and(|n| n.to_string() == name);
    let is_numeric = name.chars().all(|c| c.is_ascii_digit() || "./-:eE".contains(c));
    name.starts_with(|c: char| c.is_ascii_digit()) && is_numeric && !is_plain
}

/// Joins cells. Names stay percent-encoded, so they contain no separator of any locale, and need no
/// quotes. An apostrophe keeps a spreadsheet from reading one as a formula.
fn csv_line(cells: Vec<String>) -> String {
    let as_text = |cell: String| {
        if cell.starts_with(['=', '+', '-', '@']) { format!("'{cell}") } else { cell }
    };
    printable(&cells.into_iter().map(as_text).collect::<Vec<_>>().join(",")) + "\n"
}
