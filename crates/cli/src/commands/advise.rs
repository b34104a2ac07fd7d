//! `fencepost advise`: asks the questions of the decision tree, and prints the recommendation.

mod flags;

use std::{
    fmt::Write as _,
    io::{BufRead, IsTerminal, Write as _},
};

use fencepost::{
    capabilities::{Capabilities, Class, FenceSource},
    patterns::choosing::{Answer, Needs, Next, Question, TREE},
    registry::capabilities_of,
    url::StoreUrl,
};
use serde::Serialize;

pub(super) use self::flags::Advise;
use crate::{arguments::Global, output::exit::Ending};

/// Runs `fencepost advise`.
pub(crate) fn advise(global: &Global, args: &Advise) -> Ending {
    recommend(global, args).unwrap_or_else(|ending| ending)
}

fn recommend(global: &Global, args: &Advise) -> Result<Ending, Ending> {
    let store = global.configured_store()?.map(capabilities).transpose()?;
    let (way, answer) = walk(args)?;
    let advice = Advice { way, answer, store: store.as_ref().map(|store| Judged::of(store, answer.needs)) };
    Ok(global.show(&advice, Advice::for_people))
}

/// The user's choice for each question, and the recommendation that follows from the choices.
#[derive(Serialize)]
struct Advice {
    way: Vec<Answered>,
    answer: &'static Answer,
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<Judged>,
}

#[derive(Serialize)]
struct Answered {
    question: &'static str,
    choice: &'static str,
}

/// Whether the store of `--store` is suitable for the recommendation.
#[derive(Serialize)]
struct Judged {
    name: &'static str,
    class: Class,
    #[serde(skip_serializing_if = "str::is_empty")]
    scope: &'static str,
    fence: FenceSource,
    serves: bool,
    #[serde(skip)]
    has_cells: bool,
}

/// Follows the tree to a recommendation. It takes the choices from the flags; on a terminal, it asks for missing ones.
fn walk(args: &Advise) -> Result<(Vec<Answered>, &'static Answer), Ending> {
    let mut way: Vec<Answered> = Vec::new();
    let mut at = TREE;
    let answer = loop {
        let choice = match args.answer_to(at) {
            Some(word) => at.choice(word).map_err(|error| Ending::usage(error.to_string()))?,
            None if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() => ask(at)?,
            None => return Err(missing(at)),
        };
        way.push(Answered { question: at.word, choice: choice.word });
        match choice.next {
            Next::Ask(question) => at = question,
            Next::Answer(answer) => break answer,
        }
    };

    // No question used this answer, so the user has another case in mind.
    match args.questions().find(|answered| way.iter().all(|asked| asked.question != *answered)) {
        Some(never) => Err(Ending::usage(format!(
            "--{never} does not matter here, because the other answers already lead to {}",
            answer.word
        ))),
        None => Ok((way, answer)),
    }
}

/// Asks on the terminal until the user enters the name or number of a choice.
/// The questions go to stderr, so that the user can pipe the recommendation.
fn ask(question: &'static Question) -> Result<&'static fencepost::patterns::choosing::Choice, Ending> {
    let mut text = format!("{}\n  {}\n", question.asks, question.since);
    for (number, choice) in (1..).zip(question.choices) {
        put(&mut text, format_args!("  {number}  {:<11} {}\n", choice.word, choice.says));
    }

    let mut line = Vec::new();
    loop {
        put(&mut text, format_args!("{}? ", question.word));
        let written = std::io::stderr().write_all(text.as_bytes());
        line.clear();
        let read = written.and_then(|()| std::io::stdin().lock().read_until(b'\n', &mut line));
        match read {
            Ok(0) => return Err(missing(question)),
            Ok(_) => {}
            Err(error) => return Err(Ending::internal(format!("cannot ask on the terminal: {error}"))),
        }

        let typed = String::from_utf8_lossy(&line).trim().to_lowercase();
        let typed = flags::in_full(question, &typed);
        let by_number = typed.parse::<usize>().ok().and_then(|number| question.choices.get(number.checked_sub(1)?));
        match by_number.map_or_else(|| question.choice(typed), Ok) {
            Ok(choice) => return Ok(choice),
            Err(error) => text = format!("  {error}, or their numbers\n"),
        }
    }
}

fn missing(question: &Question) -> Ending {
    let words: Vec<_> = question.choices.iter().map(|choice| choice.word).collect();
    Ending::usage(format!("{} Answer with --{} {}", question.asks, question.word, words.join("|")))
}

/// The capabilities of the store with this URL. It does not connect to the store.
fn capabilities(url: &str) -> Result<Capabilities, Ending> {
    let url = StoreUrl::parse(url)?;
    capabilities_of(&url).ok_or_else(|| Ending::usage(format!("no store has the URL scheme `{}:`", url.scheme())))
}

impl Judged {
    fn of(store: &Capabilities, needs: Needs) -> Self {
        let &Capabilities { store: name, class, scope, fence, cells: has_cells, .. } = store;
        Self { name, class, scope, fence, serves: needs.served_by(store), has_cells }
    }

    fn for_people(&self, needs: Needs) -> String {
        let class = match self.class {
            Class::Efficiency => "efficiency",
            Class::Correctness => "correctness",
        };
        let scope = if self.scope.is_empty() { String::new() } else { format!(" ({})", self.scope) };
        let verdict = match (needs, self.serves, self.fence) {
            (Needs::NoLock, ..) => "this needs no lock from it".to_owned(),
            (_, true, _) if self.has_cells => "it is suitable".to_owned(),
            (_, true, _) => "it is suitable, except for `cron` and `--schedule`".to_owned(),
            (Needs::Cells, false, _) => "it is not suitable, because it cannot store results".to_owned(),
            (_, false, FenceSource::None(why)) => format!("it is not suitable, because it has no fence: {why}"),
            (_, false, FenceSource::Issued(_)) => "it is not suitable".to_owned(),
        };
        format!("{} is a store for {class}{scope}: {verdict}.\n\n", self.name)
    }
}

impl Advice {
    fn for_people(&self) -> String {
        let answer = self.answer;
        let mut text = format!("{}\n\n{}\n\n", answer.title, answer.because);
        if let Some(store) = &self.store {
            text.push_str(&store.for_people(answer.needs));
        }
        if !answer.rust.is_empty() {
            put(&mut text, format_args!("In Rust:\n\n{}\n", indented(answer.rust)));
        }

        for snippet in answer.by_hand {
            let language = match snippet.language {
                "sql" => "SQL",
                "redis" => "Redis",
                "python" => "Python",
                "http" => "HTTP, with `fencepost serve`",
                _ => "the shell",
            };
            put(&mut text, format_args!("In {language}:\n\n{}\n", indented(snippet.text)));
        }

        text.push_str("What can still go wrong:\n\n");
        for still in answer.still {
            put(&mut text, format_args!("- {}\n", without_links(still)));
        }
        text
    }
}

fn indented(code: &str) -> String {
    code.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("    {line}\n") }).collect()
}

/// Turns `[text](#link)` into `text`, because a link leads nowhere on a terminal.
fn without_links(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, (name, after))) =
        rest.split_once('[').and_then(|(before, link)| Some((before, link.split_once("](")?)))
    {
        plain.push_str(before);
        plain.push_str(name);
        rest = after.split_once(')').map_or("", |(_, after)| after);
    }
    plain + rest
}

fn put(text: &mut String, what: std::fmt::Arguments<'_>) {
    text.write_fmt(what).expect("a string takes everything");
}
