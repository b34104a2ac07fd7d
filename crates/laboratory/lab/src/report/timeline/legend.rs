//! The legend of a drawing.

use maud::{Markup, html};

/// A mark's class and its meaning.
const MARKS: &[(&str, &str)] = &[
    ("believes", "a client believes that it holds"),
    ("beside", "as a reader, after a downgrade"),
    ("holds", "the store guarantees its lock"),
    ("waits", "it waits"),
    ("told", "it learns of the loss"),
    ("death", "it dies"),
    ("fault", "a fault"),
    ("clock", "a clock is moved"),
    ("dot", "a write, accepted"),
    ("ring", "a read"),
    ("cross", "refused"),
];

/// A line below a drawing.
pub(crate) fn legend() -> Markup {
    html! {
        ul.legend aria-label="What the marks mean" {
            @for (class, meaning) in MARKS { li { span class={"key " (class)} {} (meaning) } }
        }
    }
}
