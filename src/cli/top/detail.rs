//! The screen for one resource: its limits, what blocks it, its queue and its holders.

use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, Wrap};
use ratequeue_api::watch::LimitStats;
use ratequeue_api::{Lease, Load};
use ratequeue_input::money;

use super::explain::{blockers, rule, waits_for};
use super::format::{bar, compact, count, duration, percent, rate};
use super::lanes;
use super::parts::{split_line, status, trend, viewpoint};
use super::poll::Detail;
use super::state::{DetailState, State};
use crate::cli::DEFAULT_LANE;
use crate::cli::names::text_of;
use crate::cli::output::{NONE, cell, pairs, printable};
use crate::cli::resource::pace;

/// Minimum height of the explanation, so that the tables below it rarely move.
const EXPLANATION_HEIGHT_MIN: usize = 2;
const LEASE_WIDTH: u16 = 10;
const BAR_WIDTH: u16 = 10;
/// The width from which the lists of leases have space for both lanes and metadata.
const WIDE: u16 = 130;

pub fn draw(state: &State, open: &DetailState, frame: &mut Frame<'_>) {
    let heights = [Length(1), Length(1), Length(1), Fill(1), Length(1)];
    let [title, summary, notice, body, footer] = Layout::vertical(heights).areas(frame.area());

    let placement =
        open.detail.as_ref().map(|detail| format!("  in {}", detail.resource.placement));
    let name = Line::from(vec![text_of(&open.name).bold(), placement.unwrap_or_default().into()]);
    split_line(frame, title, name, viewpoint(state));
    status(state, frame, notice);
    frame.render_widget("Esc back  ↑↓ scroll  q quit".dim(), footer);
    let Some(detail) = &open.detail else {
        frame.render_widget(if open.deleted { "This resource was deleted." } else { "" }, summary);
        return;
    };

    let row = state.row(&open.name);
    if let Some(row) = row {
        trend(frame, summary, row);
    }
    frame.render_widget(totals(detail, row.and_then(|row| row.granted)), summary);

    let (limits, limits_height) = limits(detail, usize::from(frame.area().height / 3));
    let (explanation, explanation_height) = explanation(detail, body.width);
    let length = |lines: usize| Length(u16::try_from(lines).unwrap_or(u16::MAX));
    let heights = [length(limits_height), length(explanation_height), Fill(1)];
    let [top, middle, mut bottom] = Layout::vertical(heights).spacing(1).areas(body);
    frame.render_widget(limits, top);
    frame.render_widget(explanation, middle);
    if let Some((table, height)) = lanes::table(&detail.stats, usize::from(bottom.height / 3)) {
        let [area, rest] = Layout::vertical([length(height), Fill(1)]).spacing(1).areas(bottom);
        frame.render_widget(table, area);
        bottom = rest;
    }
    leases(detail, open.scroll, frame, bottom);
}

fn totals(detail: &Detail, granted: Option<u32>) -> String {
    let stats = &detail.stats;
    let oldest =
        (stats.queue_depth > 0).then(|| format!(" (oldest {})", duration(stats.oldest_wait_ms)));
    let (waiting, held) = (count(stats.queue_depth), count(stats.held));
    let granted = cell(granted.map(rate));
    let deferred = (stats.deferred > 0).then(|| format!(" ({} deferred)", count(stats.deferred)));
    let (oldest, deferred) = (oldest.unwrap_or_default(), deferred.unwrap_or_default());
    format!("{waiting} waiting{oldest}   {held} held{deferred}   {granted} granted")
}

fn fullness(usage: &LimitStats) -> f64 {
    usage.quota_utilization.unwrap_or(usage.utilization)
}

/// Returns a table of the `most` fullest limits, and its height.
fn limits(detail: &Detail, most: usize) -> (Table<'_>, usize) {
    let mut limits: Vec<_> = detail.stats.limits.iter().collect();
    let hidden = limits.len().saturating_sub(most);
    limits.sort_by(|(_, a), (_, b)| fullness(b).total_cmp(&fullness(a)));
    limits.truncate(most);
    limits.sort_by_key(|(name, _)| *name);

    let rows = limits.into_iter().map(|(name, usage)| {
        let rule =
            cell(detail.resource.limits.get(name).map(|limit| rule(name, limit, usage.open)));
        let (used, quota) = usage.quota_use();
        if pace::is_unknown(usage) {
            return Row::new([name.as_str().into(), rule.into(), right(compact(used))]);
        }
        let compact = if usage.counts_spend { money::show_cents } else { compact };
        let bar = Line::from(bar(used, quota, usize::from(BAR_WIDTH)));
        Row::new([
            Line::from(name.as_str()),
            Line::from(rule),
            right(format!("{} of {}", compact(used), compact(quota))),
            right(percent(fullness(usage))),
            if used >= quota { bar.yellow() } else { bar.cyan() },
        ])
    });
    let more = (hidden > 0).then(|| Row::new([format!("+{hidden} more")]).dim());
    let rows: Vec<Row<'_>> = rows.chain(more).collect();
    let height = rows.len() + 1;

    let header = Row::new([Line::from("LIMIT"), Line::default(), right("USED".to_owned())]);
    let widths = [Length(10), Fill(1), Length(16), Length(5), Length(BAR_WIDTH)];
    (Table::new(rows, widths).header(header.underlined()), height)
}

/// Returns the explanation of what blocks the resource, and a height that is enough for it.
fn explanation(detail: &Detail, width: u16) -> (Paragraph<'static>, usize) {
    let lines: Vec<Line<'_>> =
        blockers(&detail.stats, &detail.resource.limits).into_iter().map(Line::from).collect();
    // Wrapping between words leaves part of each line unused.
    let usable = usize::from(width).saturating_sub(12).max(1);
    let height = |line: &Line<'_>| {
        if line.width() <= usize::from(width) { 1 } else { line.width().div_ceil(usable) }
    };
    let height = lines.iter().map(height).sum::<usize>().max(EXPLANATION_HEIGHT_MIN);

    let text = Paragraph::new(lines).wrap(Wrap { trim: true });
    let is_blocked = detail.stats.head.is_some() || detail.stats.paused.is_some();
    (if is_blocked { text.yellow().bold() } else { text }, height)
}

/// Draws the queue and the holders side by side.
fn leases(detail: &Detail, scroll: usize, frame: &mut Frame<'_>, area: Rect) {
    // Without lanes, the explanation of the first waiter holds for all.
    let has_lanes = !detail.stats.lanes.is_empty();
    let widths = if has_lanes { [Fill(5), Fill(3)] } else { [Fill(1), Fill(1)] };
    let [left, right_half] = Layout::horizontal(widths).spacing(2).areas(area);
    let (queue, holders): (&[Column], &[Column]) = if has_lanes {
        (&[LANE, WAITER, LOAD, PRIORITY, WAITS_FOR], &[LANE, HOLDER, LOAD])
    } else {
        (&[POSITION, WAITER, LOAD, PRIORITY, METADATA], &[HOLDER, LOAD, EXPIRY, METADATA])
    };
    let more: (&[Column], &[Column]) = match has_lanes && area.width >= WIDE {
        true => (&[METADATA], &[EXPIRY, METADATA]),
        false => (&[], &[]),
    };
    let queue = LeaseTable { columns: [queue, more.0].concat(), empty: "No waiters" };
    let holders = LeaseTable { columns: [holders, more.1].concat(), empty: "No holders" };
    queue.draw(&detail.waiting.items, detail.stats.queue_depth, scroll, frame, left);
    holders.draw(&detail.held.items, detail.stats.held, scroll, frame, right_half);
}

/// The title, the width and the cell of a column of leases.
type Column = (&'static str, Constraint, fn(&Lease) -> String);

const POSITION: Column = ("POS", Length(5), |lease| cell(lease.position.map(compact)));
const WAITER: Column = ("WAITER", Length(LEASE_WIDTH), short_id);
const HOLDER: Column = ("HOLDER", Length(LEASE_WIDTH), short_id);
const LANE: Column =
    ("LANE", Fill(1), |lease| text_of(lease.lane.as_deref().unwrap_or(DEFAULT_LANE)));
const LOAD: Column = ("LOAD", Length(6), load);
const PRIORITY: Column = ("PRIO", Length(4), |lease| cell(lease.priority));
const WAITS_FOR: Column = ("WAITS FOR", Fill(1), |lease| waits_for(&lease.blocked_by));
const EXPIRY: Column = ("EXPIRES IN", Length(11), |lease| cell(lease.expires_in_ms.map(duration)));
const METADATA: Column = ("METADATA", Fill(1), metadata);

struct LeaseTable {
    columns: Vec<Column>,
    empty: &'static str,
}

impl LeaseTable {
    /// Draws the fetched `leases`, followed by the number of the `total` that were not fetched.
    fn draw(&self, leases: &[Lease], total: u64, scroll: usize, frame: &mut Frame<'_>, area: Rect) {
        let rows = leases
            .iter()
            .skip(scroll)
            .map(|lease| Row::new(self.columns.iter().map(|(_, _, cell)| cell(lease))));
        let header = Row::new(self.columns.iter().map(|(title, ..)| *title)).underlined();
        let table = Table::new(rows, self.columns.iter().map(|(_, width, _)| *width));
        frame.render_widget(table.header(header), area);

        let more = total.saturating_sub(u64::try_from(leases.len()).unwrap_or(u64::MAX));
        let Some(line) = area.rows().nth(leases.len().saturating_sub(scroll) + 1) else { return };
        if leases.is_empty() {
            frame.render_widget(self.empty, line);
        } else if more > 0 {
            frame.render_widget(format!("and {} more", count(more)), line);
        }
    }
}

fn right(text: String) -> Line<'static> {
    Line::from(text).right_aligned()
}

/// Returns the end of a lease's id, because all ids of a group start alike.
fn short_id(lease: &Lease) -> String {
    let skipped = lease.id.chars().count().saturating_sub(usize::from(LEASE_WIDTH) - 1);
    format!("…{}", lease.id.chars().skip(skipped).collect::<String>())
}

fn load(lease: &Lease) -> String {
    match &lease.load {
        Some(Load::One(load)) => compact(*load),
        Some(Load::Map(loads)) => compact(loads.values().sum()),
        None => NONE.to_owned(),
    }
}

fn metadata(lease: &Lease) -> String {
    printable(&pairs(lease.metadata.iter().flatten()))
}
