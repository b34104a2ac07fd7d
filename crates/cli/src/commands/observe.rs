//! `fencepost observe`: prints who leads an election.

use fencepost::{
    clock::{self, BootClock},
    election::Leader,
};
use serde::Serialize;

use crate::{
    acquiring::connection,
    arguments::{Global, Named},
    listing::{patiently, person::Person, until_nobody_reads},
    output::{
        display,
        exit::{self, Ending},
        stdout,
    },
    runtime,
};

/// One event of `observe`, as the JSON output shows it.
#[derive(Debug, Serialize)]
struct News<'a> {
    /// When `observe` heard of it, in milliseconds since 1970.
    at_unix_ms: u64,
    /// The name of the election.
    name: &'a str,
    /// The leader.
    leader: Option<Leading<'a>>,
}

#[derive(Debug, Serialize)]
struct Leading<'a> {
    /// The number of the leadership; it rises with each leader.
    term: u64,
    /// `term` as a string, for programs that round large numbers.
    term_str: String,
    /// The leader value, from `--word`.
    word: &'a str,
    #[serde(flatten)]
    who: Person<'a>,
}

/// Prints the leader and each change, until a signal arrives or the reader of stdout is gone.
pub(crate) fn observe(global: &Global, named: &Named) -> Ending {
    let mut store_hint = global.wrong_store_hint().filter(|_| !global.quiet && !global.json);
    runtime::run_until_signal(global, async {
        let locks = connection::browse(global).await?.for_efficiency();
        let mut observer = locks.election(named.name.as_str())?.observe();
        let mut printed = None;
        loop {
            let leader = tokio::select! {
                leader = patiently(global, async || observer.next().await) => leader?,
                () = until_nobody_reads() => return Ok(Ending::answered()),
            };
            // The observer repeats the leader after an outage. Scripts take each line on stdout for a change.
            if printed.as_ref() == Some(&leader) {
                if !global.quiet {
                    exit::say(&format!("the store answers again: {}", describe(named, leader.as_ref())));
                }
                continue;
            }
            if let (Some(hint), None) = (store_hint.take(), &leader) {
                exit::say(&hint);
            }

            let line = if global.json { json(named, leader.as_ref()) } else { text(named, leader.as_ref()) };
            if !stdout::write(format!("{line}\n").as_bytes())? {
                return Ok(Ending::answered());
            }
            printed = Some(leader);
        }
    })
}

fn json(named: &Named, leader: Option<&Leader>) -> String {
    let leader = leader.map(|leader| Leading {
        term: leader.term,
        term_str: leader.term.to_string(),
        word: &leader.word,
        who: Person::of(&leader.claimant),
    });
    stdout::to_json(&News { at_unix_ms: clock::wall_unix_ms(&BootClock), name: named.name.as_str(), leader })
}

fn text(named: &Named, leader: Option<&Leader>) -> String {
    format!("{} {}", display::instant(clock::wall_unix_ms(&BootClock)), describe(named, leader))
}

fn describe(named: &Named, leader: Option<&Leader>) -> String {
    let description = match leader {
        None => "has no leader".into(),
        Some(Leader { term, claimant, word }) => {
            // The value isn't masked, since followers read it from this line in order to connect to the leader.
            let word = if word.is_empty() { String::new() } else { format!(": {}", display::printable(word)) };
            format!("is led by {}, term {term}{word}", display::claimant(claimant))
        }
    };
    format!("{} {description}", display::harmless(named.name.as_str()))
}
