//! The legend of a drawing.

use maud::{Html, html};

/// A mark's class and its meaning.
const MARKS: &[(&str, &str)] = &[
    ("believes", "a client believes that it holds the lock"),
    ("beside", "as a reader, after a downgrade"),
    ("holds", "the store guarantees its lock"),
    ("waits", "it waits"),
    ("told", "it learns of the loss"),
    ("death", "it dies"),
    ("fault", "a fault"),
    ("clock", "a clock is moved"),
    ("dot", "a write, accepted"),
    ("ring", "a read"),
    ("cross", "a request, rejected"),
    ("late", "a late request: another client has got the lock"),
];

/// Explains the marks that occur in the drawing.
pub(crate) fn legend(drawing: &Html) -> Html {
    let drawing = drawing.clone().into_string();
    let used = MARKS.iter().filter(|(class, _)| drawing.contains(&format!("class=\"{class}\"")));
    html! {
        ul.legend aria-label="What the marks mean" {
            @for (class, meaning) in used { li { span class={"key " (class)} {} (meaning) } }
        }
    }
}
