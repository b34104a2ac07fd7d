//! The lane of the resource: accepted and rejected requests, in the colours of the clients.

use std::collections::HashMap;

use fencepost_history::{Name, Recorded, Timeline, What};
use maud::{Html, html};

use super::{
    late::Age,
    scene::{LANE, LEFT, Labels, Scene, cross, round, who},
};

/// Marks that are nearer to each other than this stand one below the other.
const APART: f64 = 11.0;
/// The most marks that stand one below the other.
const LEVELS: usize = 3;

impl Scene<'_> {
    pub(super) fn resource(&self, events: &[Recorded], timeline: &Timeline, top: f64) -> Html {
        let y = top + LANE * self.lanes.len() as f64 + 20.0;
        let client = |grant: Name| timeline.holds.iter().find(|hold| hold.grant == grant).map(|hold| hold.by);
        let late = &self.late.lines;
        let mut last = [f64::NEG_INFINITY; LEVELS];
        let mut level_at = |x: f64| {
            let level = last.iter().position(|before| x - before >= APART).unwrap_or(LEVELS - 1);
            last[level] = x;
            level
        };

        html! {
            text x="4" y=(round(y)) { "resource" }
            text.faint x="4" y=(round(y + 14.0)) { "writes, reads" }
            line.rule x1=(LEFT) x2=(self.width) y1=(round(y)) y2=(round(y)) {}
            @for Recorded { event, line } in events {
                @let (operation, grant, taken) = match event.what {
                    What::Read { grant, taken, .. } => ("read", Some(grant), taken),
                    What::Write { grant, taken, .. } => ("write", Some(grant), taken),
                    _ => ("", None, false),
                };
                @if let Some(grant) = grant {
                    @let by = client(grant);
                    @let x = self.x(event.at);
                    @let y = y + 13.0 * level_at(x) as f64;
                    @let lane = by.and_then(|by| self.lanes.get(&by).copied());
                    g class=(who(lane)) {
                        @if let Some(lane) = lane.filter(|_| late.contains(line)) {
                            line.late x1=(x) x2=(x) y1=(round(top + LANE * lane as f64 + 18.0)) y2=(round(y)) {}
                        }
                        @if !taken { path.cross d=(cross(x, y)) { (self.tooltip(operation, by, grant, taken)) } }
                        @else if operation == "write" { circle.dot cx=(x) cy=(round(y)) r="5" { (self.tooltip(operation, by, grant, taken)) } }
                        @else { circle.ring cx=(x) cy=(round(y)) r="3.5" { (self.tooltip(operation, by, grant, taken)) } }
                    }
                }
            }
            (self.outcomes(events, timeline).drawn(y - 8.0))
        }
    }

    /// Labels each late write that was accepted and each rejection of a fence, and then the operation that had shown
    /// the resource a higher one.
    fn outcomes(&self, events: &[Recorded], timeline: &Timeline) -> Labels {
        let mut labels = Labels::default();
        for Recorded { event, line } in events {
            if matches!(event.what, What::Write { taken: true, .. }) && self.late.lines.contains(line) {
                labels.add(self, self.x(event.at), "accepts the late write →".to_owned());
            }
        }

        let mut highest = HashMap::new();
        let mut causes = Vec::new();
        for Recorded { event, .. } in events {
            let (What::Read { grant, fence: Some(fence), taken, .. }
            | What::Write { grant, fence: Some(fence), taken, .. }) = event.what
            else {
                continue;
            };

            let hold = timeline.holds.iter().find(|hold| hold.grant == grant);
            let lock = hold.map(|hold| hold.lock);
            let x = self.x(event.at);
            match highest.get(&(event.by, lock)).copied().filter(|(seen, _)| *seen >= fence) {
                None if taken => {
                    highest.insert((event.by, lock), (fence, x));
                }
                Some((seen, since)) if !taken && seen > fence => {
                    let label = match hold.and_then(|hold| self.late.age_of(hold.line)) {
                        Some(Age::Older) => "rejects the older fence →".to_owned(),
                        _ => format!("rejects fence {}, has seen {}", self.fence(fence), self.fence(seen)),
                    };
                    labels.add(self, x, label);
                    causes.push((since, seen));
                }
                _ => {}
            }
        }

        for (x, fence) in causes {
            labels.add(self, x, format!("accepts fence {}", self.fence(fence)));
        }
        labels
    }

    fn tooltip(&self, operation: &str, by: Option<Name>, grant: Name, taken: bool) -> Html {
        let by = by.map_or("nobody known", |by| self.text(by));
        html! { title { (operation) " of " (by) " under " (self.text(grant)) ", " (if taken { "accepted" } else { "refused" }) } }
    }
}
