//! Selects the scenarios and stores that the command line names.

use fencepost_lab::{
    Scenario,
    matrix::{self, Subject},
    scenarios,
};

use crate::{
    arguments::Global,
    output::exit::{Ending, say},
};

/// The scenarios with these names, each once. Without names, all scenarios.
pub(super) fn scenarios(names: &[String]) -> Result<Vec<&'static dyn Scenario>, Ending> {
    if names.is_empty() {
        return Ok(scenarios::ALL.to_vec());
    }
    let mut chosen: Vec<&'static dyn Scenario> = Vec::new();
    for name in names {
        let scenario = scenarios::named(name).map_err(|near| unknown("scenario", name, &near))?;
        if chosen.iter().all(|other| other.about().name != name) {
            chosen.push(scenario);
        }
    }
    Ok(chosen)
}

/// The subjects that `--store` names, each once; without it, all of this build.
pub(super) fn subjects(global: &Global) -> Result<Vec<Subject>, Ending> {
    let known = matrix::subjects();
    let all = || Ok(known.iter().copied().filter(|on| on.store.is_built_in()).collect());
    let Some(names) = global.stated_store() else { return all() };
    if names.contains(':') {
        say("the laboratory starts servers of its own: the URL of a store is not used");
        return all();
    }
    let mut chosen: Vec<Subject> = Vec::new();
    for word in names.split(',') {
        let named = |on: &&Subject| on.to_string() == word || on.store.word() == word;
        if !known.iter().any(|on| named(&on)) {
            let known: Vec<_> = known.iter().map(Subject::to_string).collect();
            return Err(unknown("store", word, &scenarios::nearest(word, known.iter().map(String::as_str))));
        }
        chosen.extend(known.iter().filter(named));
    }
    Ok(known.iter().copied().filter(|on| chosen.contains(on)).collect())
}

fn unknown(what: &str, name: &str, near: &[&str]) -> Ending {
    let near = if near.is_empty() { ";".to_owned() } else { format!("; did you mean {}?", near.join(" or ")) };
    Ending::usage(format!("there is no {what} {name:?}{near} `fencepost lab list` shows all"))
}
