//! A client's lane: when it waits, believes that it holds a lock, and learns of a loss. Below that is the time that the
//! store guarantees.

use std::collections::HashSet;

use fencepost_history::{Hold, Name, Recorded, Timeline, What};
use maud::{Html, html};

use super::{
    late::Age,
    scene::{LANE, Labels, Scene, cross, round, who},
};

/// The drawing omits waits that are shorter than the whole span divided by this.
const SEEN: u64 = 300;

impl Scene<'_> {
    pub(super) fn lane(&self, by: Name, y: f64, lane: usize, timeline: &Timeline) -> Html {
        let name = self.text(by);
        let seen = (self.end - self.begin) / SEEN;
        let holds: Vec<&Hold> = timeline.holds.iter().filter(|hold| hold.by == by).collect();
        let waits = timeline.attempts.iter().filter(|attempt| attempt.by == by && attempt.ended - attempt.asked > seen);

        html! {
            g class=(who(Some(lane))) {
                line.rule x1="0" x2=(self.width) y1=(round(y + LANE)) y2=(round(y + LANE)) {}
                text x="4" y=(round(y + 22.0)) { (shortened(name)) @if name.chars().count() > LONGEST { title { (name) } } }
                text.faint x="4" y=(round(y + 36.0)) { "believes/holds" }
                @for attempt in waits.filter(|attempt| self.shows(attempt.asked, attempt.ended)) {
                    line.waits x1=(self.x(attempt.asked)) x2=(self.x(attempt.ended)) y1=(round(y + 18.0)) y2=(round(y + 18.0)) {}
                }
                @for hold in holds.iter().filter(|hold| self.shows(hold.granted, hold.believed_until.max(hold.sure_until))) {
                    (self.hold(hold, name, y))
                }
                (self.labels(&holds, y))
                (self.losses(by, y, timeline))
            }
        }
    }

    fn hold(&self, hold: &Hold, name: &str, y: f64) -> Html {
        let until = hold.believed_until.min(self.end).max(hold.granted);
        let sure = hold.sure_until.min(self.end).max(hold.granted);
        let grant = self.text(hold.grant);
        html! {
            rect.believes x=(self.x(hold.granted)) y=(round(y + 11.0)) width=(self.length(hold.granted, until)) height="14" rx="2" {
                title { (name) " believes that it holds " (self.text(hold.lock)) ", grant " (grant) }
            }
            @if let Some(since) = hold.reader_since.filter(|since| *since < until) {
                // From here on the client is a reader, and only the lower half of the bar has its colour.
                rect.beside x=(self.x(since)) y=(round(y + 11.0)) width=(self.length(since, until)) height="7" {
                    title { (name) " is a reader from here on" }
                }
            }
            rect.holds x=(self.x(hold.granted)) y=(round(y + 29.0)) width=(self.length(hold.granted, sure)) height="6" rx="2" {
                title { "the store holds " (self.text(hold.lock)) " for " (name) ", grant " (grant) }
            }
        }
    }

    /// Labels each hold with its lock and its fence. Where there is no room for all, those that used the resource go
    /// first, because their fences explain what it accepts later.
    fn labels(&self, holds: &[&Hold], y: f64) -> Html {
        let events = self.history.events().iter();
        let at_resource: HashSet<Name> = events
            .filter_map(|recorded| match recorded.event.what {
                What::Read { grant, .. } | What::Write { grant, .. } => Some(grant),
                _ => None,
            })
            .collect();
        let mut shown: Vec<_> = holds.iter().filter(|hold| self.shows(hold.granted, hold.granted)).collect();
        shown.sort_by_key(|hold| !at_resource.contains(&hold.grant));

        let mut labels = Labels::default();
        for hold in shown {
            let fence = hold.fence.map(|fence| match self.late.age_of(hold.line) {
                Some(Age::Older) => format!("older fence {}", self.fence(fence)),
                Some(Age::Newer) => format!("newer fence {}", self.fence(fence)),
                None => format!("fence {}", self.fence(fence)),
            });
            let lock = (self.locks > 1).then(|| self.text(hold.lock).to_owned());
            let label = lock.into_iter().chain(fence).collect::<Vec<_>>().join(", ");
            if !label.is_empty() {
                labels.add(self, self.x(hold.granted), label);
            }
        }
        labels.drawn(y + 8.0)
    }

    /// Marks when the client learned of a loss, and when it died.
    fn losses(&self, by: Name, y: f64, timeline: &Timeline) -> Html {
        let grants: HashSet<Name> = timeline.holds.iter().filter(|hold| hold.by == by).map(|hold| hold.grant).collect();
        let of_client = |recorded: &&Recorded| match recorded.event.what {
            What::Lost { grant, .. } => recorded.event.by == by || grants.contains(&grant),
            What::Died => recorded.event.by == by,
            _ => false,
        };
        let within = self.history.events().iter().filter(|one| self.shows(one.event.at, one.event.at));

        html! {
            @for Recorded { event, .. } in within.filter(of_client) {
                @let x = self.x(event.at);
                @match &event.what {
                    What::Lost { why, .. } => line.told x1=(x) x2=(x) y1=(round(y + 8.0)) y2=(round(y + 28.0)) {
                        title { (self.text(by)) " learns of the loss: " (self.text(*why)) }
                    },
                    _ => path.death d=(cross(x, y + 18.0)) { title { (self.text(by)) " died" } },
                }
            }
        }
    }
}

/// The most characters of a name that fit beside the lanes.
const LONGEST: usize = 13;

fn shortened(name: &str) -> String {
    if name.chars().count() <= LONGEST {
        return name.to_owned();
    }
    name.chars().take(LONGEST - 1).chain(['…']).collect()
}
