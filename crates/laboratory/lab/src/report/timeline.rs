//! Draws a history: the leases of each client, the faults, and what the resource accepted and rejected.

mod faults;
mod lanes;
mod late;
mod legend;
mod resource;
mod scene;

use fencepost_history::{History, Recorded, Timeline};
use maud::{Html, html};

pub(super) use self::legend::legend;
use self::{
    faults::Faults,
    scene::{COMPACT, LANE, NARROWEST, Scene, width_for},
};

/// Whether the drawing of these events is wider than the page on any screen.
pub(super) fn is_wide(events: &[Recorded]) -> bool {
    width_for(events) > NARROWEST
}

/// An inline SVG, with a description for screen readers.
pub(super) fn drawing(history: &History, events: &[Recorded]) -> Html {
    let timeline = Timeline::of(history);
    let width = width_for(events);
    let min_width = if width > NARROWEST { width } else { 736.0 };
    drawn(&Scene::of(history, &timeline, events, width), &timeline, events, min_width)
}

/// The same for a phone, if it has a late request and few events. That request comes last, so it would be off the screen.
pub(super) fn compact_drawing(history: &History, events: &[Recorded]) -> Option<Html> {
    if is_wide(events) {
        return None;
    }
    let timeline = Timeline::of(history);
    let scene = Scene::of(history, &timeline, events, COMPACT);
    (!scene.late_xs.is_empty()).then(|| drawn(&scene, &timeline, events, 0.0))
}

fn drawn(scene: &Scene<'_>, timeline: &Timeline, events: &[Recorded], min_width: f64) -> Html {
    let faults = Faults::of(scene, events);
    let width = scene.width;
    let top = faults.height();
    let height = faults.height() + LANE * (scene.lanes.len() as f64 + 1.0) + 46.0;
    let style = format!("min-width: {min_width}px");
    html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox={"0 0 " (width) " " (height)} style=(style) role="img" aria-label=(scene.described(timeline)) {
            (scene.scale(top, height))
            (faults.drawn(scene, top, height))
            @for (name, lane) in &scene.lanes { (scene.lane(*name, top + LANE * *lane as f64, *lane, timeline)) }
            (scene.resource(events, timeline, top))
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_holder_from_before_the_excerpt_is_drawn() {
        let lines = r#"{"at":0,"by":"alice","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
            {"at":1,"by":"alice","event":"ok","answer":"granted"}
            {"at":8,"by":"bob","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}
            {"at":9,"by":"bob","event":"ok","answer":"granted"}"#;
        let history = fencepost_history::read(lines.as_bytes()).whole().unwrap();
        assert!(super::drawing(&history, &history.events()[2..]).into_string().contains("alice believes"));
    }
}
