//! Draws a history: the leases of each client, the faults, and what the resource accepted and rejected.

mod faults;
mod lanes;
mod legend;
mod resource;
mod scene;

use fencepost_history::{History, Recorded, Timeline};
use maud::{Html, html};

pub(super) use self::legend::legend;
use self::{
    faults::Faults,
    scene::{LANE, NARROWEST, Scene, width_for},
};

/// Whether the drawing of these events is wider than the page on any screen.
pub(super) fn is_wide(events: &[Recorded]) -> bool {
    width_for(events) > NARROWEST
}

/// An inline SVG, with a description for screen readers.
pub(super) fn drawing(history: &History, events: &[Recorded]) -> Html {
    let timeline = Timeline::of(history);
    let scene = Scene::of(history, &timeline, events);
    let faults = Faults::of(&scene, events);
    let Scene { width, .. } = scene;
    let top = faults.height();
    let height = faults.height() + LANE * (scene.lanes.len() as f64 + 1.0) + 46.0;
    let style = format!("min-width: {}px", if width > NARROWEST { width } else { 736.0 });
    html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox={"0 0 " (width) " " (height)} style=(style) role="img" aria-label=(scene.described(&timeline)) {
            (scene.scale(top, height))
            (faults.drawn(&scene, top, height))
            @for (name, lane) in &scene.lanes { (scene.lane(*name, top + LANE * *lane as f64, *lane, &timeline)) }
            (scene.resource(events, &timeline, top))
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
