//! The questions and answers of the tree, as parts of `docs/reference/advice.md`.

use std::fmt::Write;

use super::{Answer, Needs, Next, Question};

/// The questions as a table, with links to the answers.
pub fn markdown(tree: &'static Question) -> String {
    let mut page = "| question | answer | then |\n|---|---|---|\n".to_owned();
    for question in tree.with_all_below() {
        let mut asked = format!("`--{}`: {}", question.word, question.asks);
        for choice in question.choices {
            let next = match choice.next {
                Next::Ask(question) => format!("`--{}`", question.word),
                Next::Answer(answer) => format!("[{}](#{})", answer.title, anchor(answer.title)),
            };
            put(&mut page, format_args!("| {asked} | `{}`: {} | {next} |\n", choice.word, choice.says));
            asked.clear(); // only the first row shows the question
        }
    }
    page
}

/// An answer as a section: why it serves, what it needs, how it is called, and what can still go wrong.
pub fn section(answer: &Answer) -> String {
    let needs = match answer.needs {
        Needs::NoLock => "",
        Needs::AnyStore => " Any store will do.",
        Needs::Cells => " It needs a store with [cells](../reference/primitives.md#which-stores-have-which).",
        Needs::Fence => {
            " A correctness lock needs a store with [fences](../first-steps/choosing-a-store.md#choose-a-store)."
        }
    };

    let mut page = format!("## {}\n\n{}{needs}\n\n", answer.title, answer.because);
    if !answer.rust.is_empty() {
        put(&mut page, format_args!("```rust,no_run\n{}\n```\n\n", answer.rust));
    }

    for by_hand in answer.by_hand {
        put(&mut page, format_args!("```{}\n{}\n```\n\n", by_hand.language, by_hand.text));
    }
    page.push_str("What can still go wrong:\n\n");
    for still in answer.still {
        put(&mut page, format_args!("- {still}\n"));
    }
    page
}

/// The link of a heading, as GitHub makes it.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn put(page: &mut String, what: std::fmt::Arguments<'_>) {
    page.write_fmt(what).expect("a string takes everything");
}
