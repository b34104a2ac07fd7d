//! Takes a password in `--store` out of the process list, where every user of the host could read it.
//!
//! # Design
//!
//! **The program replaces itself, with the URL in its environment.** That happens before any helper process is forked,
//! and only a call with a secret pays for the second start. Rejected: overwriting the arguments in memory, which needs
//! `unsafe` code that differs between C libraries.

use std::{ffi::OsString, io, os::unix::process::CommandExt};

use fencepost::url::StoreUrl;
use nix::sys::signal::SigSet;

use crate::os::{self, fork};

/// Returns only if `words` have no such secret, or with an error. The flag keeps the rest of its URL, by which
/// [`Global::note_sources`](crate::arguments::Global::note_sources) recognises the variable.
pub(super) fn restart_without_it(words: &[OsString]) -> io::Result<()> {
    let mut hidden = words.to_vec();
    let mut secret_url = None;
    for (index, word) in words.iter().enumerate().skip(1).take_while(|(_, word)| *word != "--") {
        let flag = if words[index - 1] == "--store" { "" } else { "--store=" };
        if let Some(url) = word.to_str().and_then(|word| word.strip_prefix(flag))
            && StoreUrl::parse(url).is_ok()
            && StoreUrl::passed_on(url) != url
        {
            hidden[index] = format!("{flag}{}", StoreUrl::passed_on(url)).into();
            secret_url = Some(url);
        }
    }
    let Some(url) = secret_url else { return Ok(()) };

    let mut program = os::this_program()?;
    program.args(&hidden[1..]).env("FENCEPOST_STORE", url);
    fork::start_with_signals_as_found(&mut program, SigSet::thread_get_mask()?);
    Err(program.exec())
}
