//! The layout of a drawing: its scale and its lanes.

use std::collections::{BTreeMap, HashSet};

use fencepost_history::{History, Name, Recorded, Timeline, What};
use maud::{Html, html};

use super::late::{Late, shortened_fence};

pub(super) const LEFT: f64 = 96.0;
const RIGHT: f64 = 16.0;
pub(super) const LANE: f64 = 46.0;
/// The least width of a drawing. It grows with the number of events, so that neighbouring marks stay apart.
pub(super) const NARROWEST: f64 = 900.0;
/// The width of a drawing for a phone.
pub(super) const COMPACT: f64 = 320.0;
const FOR_EACH_EVENT: f64 = 9.0;
const WIDEST: f64 = 6000.0;
/// The room after the last event is the whole span divided by this. The drawing cuts off leases that no client
/// released.
const AFTER: u64 = 15;
/// The most clients in a drawing. A reader could not distinguish more.
const MAX_LANES: usize = 32;
/// The distance between a label and the line of a late request.
const BESIDE_LINE: f64 = 6.0;
/// The number of colours for clients.
const COLOURS: usize = 8;

/// The layout of the drawing.
pub(super) struct Scene<'a> {
    pub(super) history: &'a History,
    pub(super) begin: u64,
    pub(super) end: u64,
    pub(super) width: f64,
    /// The lane of each client, in the order of their first events.
    pub(super) lanes: BTreeMap<Name, usize>,
    /// The number of locks. With more than one, each hold gets the name of its lock as a label.
    pub(super) locks: usize,
    pub(super) late: Late,
    /// Where the dashed lines of the late requests are, from right to left.
    pub(super) late_xs: Vec<f64>,
    /// The fences of the grants on the drawing.
    fences: Vec<u64>,
}

impl<'a> Scene<'a> {
    pub(super) fn of(history: &'a History, timeline: &Timeline, events: &[Recorded], width: f64) -> Self {
        let begin = events.first().map_or(0, |first| first.event.at);
        let requests = events.iter().filter_map(|Recorded { event, .. }| match event.what {
            What::Invoke { lock, .. } => Some((event.by, lock)),
            _ => None,
        });
        let locks: HashSet<Name> = requests.clone().map(|(_, lock)| lock).collect();

        // A client that got one of these locks before the excerpt needs a lane too, even without a request in the
        // excerpt.
        let holders = timeline.holds.iter().filter(|hold| {
            locks.contains(&hold.lock) && (hold.granted..hold.believed_until.max(hold.sure_until)).contains(&begin)
        });

        let mut order = Vec::new();
        for by in requests.map(|(by, _)| by).chain(holders.map(|hold| hold.by)) {
            // A client's background tasks have no lane of their own.
            if order.len() < MAX_LANES && !order.contains(&by) && !history.text(by).contains('\'') {
                order.push(by);
            }
        }

        let last = events.last().map_or(1, |last| last.event.at);
        let end = last.saturating_add((last - begin) / AFTER + 1);
        let shown = timeline.holds.iter().filter(|hold| hold.granted <= end && hold.believed_until >= begin);
        let mut scene = Self {
            history,
            begin,
            end,
            width,
            lanes: order.into_iter().zip(0..).collect(),
            locks: locks.len(),
            late: Late::of(history, timeline),
            late_xs: Vec::new(),
            fences: shown.filter_map(|hold| hold.fence).collect(),
        };
        let late = events.iter().rev().filter(|recorded| scene.late.lines.contains(&recorded.line));
        scene.late_xs = late.map(|recorded| scene.x(recorded.event.at)).collect();
        scene
    }

    /// A fence as the labels have it.
    pub(super) fn fence(&self, fence: u64) -> String {
        shortened_fence(fence, self.fences.iter().copied())
    }

    pub(super) fn text(&self, name: Name) -> &'a str {
        self.history.text(name)
    }

    pub(super) fn x(&self, at: u64) -> f64 {
        let at = at.clamp(self.begin, self.end);
        let part = (at - self.begin) as f64 / (self.end - self.begin).max(1) as f64;
        round(LEFT + part * (self.width - LEFT - RIGHT))
    }

    pub(super) fn length(&self, from: u64, until: u64) -> f64 {
        round((self.x(until) - self.x(from)).max(1.5))
    }

    /// Whether anything of a span is on the drawing.
    pub(super) fn shows(&self, from: u64, until: u64) -> bool {
        from <= self.end && until >= self.begin
    }

    /// Draws the grid lines at round times.
    pub(super) fn scale(&self, top: f64, height: f64) -> Html {
        let span = (self.end - self.begin) / 1000;
        let most = (self.width / 90.0) as u64;
        let round_times = (0..10).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
        let step = round_times.into_iter().find(|step| span / step <= most).unwrap_or(u64::MAX);
        html! {
            @for mark in (0..=span / step).map(|mark| mark * step) {
                @let x = self.x(self.begin + mark * 1000);
                line.rule x1=(x) x2=(x) y1=(round(top)) y2=(round(height - 20.0)) {}
                text.faint x=(x) y=(round(height - 6.0)) text-anchor="middle" { (micros(mark)) }
            }
        }
    }

    /// The drawing in words.
    pub(super) fn described(&self, timeline: &Timeline) -> String {
        let ms = |at: u64| at.clamp(self.begin, self.end).saturating_sub(self.begin) / 1_000_000;
        let shown = timeline.holds.iter().filter(|hold| self.shows(hold.granted, hold.believed_until));
        let grants = shown.take(12).map(|hold| {
            let from = ms(hold.granted);
            let until = ms(hold.believed_until);
            format!("{} believes from {from} to {until} ms", self.text(hold.by))
        });
        let grants = grants.collect::<Vec<_>>().join("; ");
        if grants.is_empty() { "Nobody was granted the lock".to_owned() } else { grants }
    }
}

/// A row of labels, in which none covers another, or crosses the right edge or the line of a late request.
#[derive(Default)]
pub(super) struct Labels(Vec<(f64, String)>);

impl Labels {
    /// Adds a label that begins at `x`, or further left to avoid a line. It is left out if an earlier one is in its
    /// way, so add the important ones first.
    pub(super) fn add(&mut self, scene: &Scene<'_>, x: f64, label: String) {
        let wide = text_width(&label);
        let mut x = x.min(scene.width - wide).max(0.0);
        for line in &scene.late_xs {
            if (x - BESIDE_LINE..x + wide + BESIDE_LINE).contains(line) {
                x = (line - BESIDE_LINE - wide).max(0.0);
            }
        }
        let end = |x: f64, label: &str| x + text_width(label) + 8.0;
        if self.0.iter().all(|(begin, other)| end(*begin, other) <= x || end(x, &label) <= *begin) {
            self.0.push((x, label));
        }
    }

    pub(super) fn drawn(&self, y: f64) -> Html {
        html! { @for (x, label) in &self.0 { text.label x=(round(*x)) y=(round(y)) { (label) } } }
    }
}

pub(super) fn width_for(events: &[Recorded]) -> f64 {
    (LEFT + RIGHT + FOR_EACH_EVENT * events.len() as f64).clamp(NARROWEST, WIDEST)
}

/// Formats a time that is given in microseconds.
fn micros(time: u64) -> String {
    match time {
        0 => "0".to_owned(),
        time if time % 1_000_000 == 0 => format!("{} s", time / 1_000_000),
        time if time % 1000 == 0 => format!("{} ms", time / 1000),
        time => format!("{time} µs"),
    }
}

/// The CSS class that gives a client its colour. A client without a lane has the colour of the text.
pub(super) fn who(lane: Option<usize>) -> String {
    lane.map_or_else(|| "who-none".to_owned(), |lane| format!("who-{}", lane % COLOURS))
}

pub(super) fn cross(x: f64, y: f64) -> String {
    let left = round(x - 5.0);
    let right = round(x + 5.0);
    let up = round(y - 5.0);
    let down = round(y + 5.0);
    format!("M{left} {up}L{right} {down}M{left} {down}L{right} {up}")
}

/// Estimates the width of a text in the drawing. Digits are wider than the average letter, and a fence can have 19.
pub(super) fn text_width(text: &str) -> f64 {
    text.chars()
        .map(|character| match character {
            '…' => 11.0,
            '0'..='9' => 7.0,
            _ => 6.2,
        })
        .sum()
}

pub(super) fn round(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}
