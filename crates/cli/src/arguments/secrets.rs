//! Keeps passwords and owner tokens out of the errors that quote a wrong argument.

use clap::error::ContextKind;
use fencepost::lock::Owner;

/// How many characters of a wrong argument a message repeats.
const MAX_QUOTED: usize = 80;

/// The text of an error, without an argument that can contain a password or an owner token, which is enough to release
/// a lock.
pub(crate) fn without_secrets(error: &clap::Error) -> String {
    let part = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let mut text = error.to_string();
    if part(ContextKind::InvalidArg).starts_with("--owner") {
        text = text.replace(&format!(" '{}'", part(ContextKind::InvalidValue)), "");
    }
    let wrong = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg, ContextKind::InvalidValue].map(part);
    wrong.iter().fold(text, |text, argument| match argument {
        url if url.contains("://") => text.replace(url, "URL"),
        owner if has_owner_token(owner) => text.replace(owner, "OWNER"),
        long if long.chars().count() > MAX_QUOTED => text.replace(long, &format!("{long:.MAX_QUOTED$}…")),
        _ => text,
    })
}

/// Whether the argument contains an owner token. It can contain several, as `FENCEPOST_OWNER` does for several locks.
pub(crate) fn has_owner_token(argument: &str) -> bool {
    argument.split(|c: char| !c.is_ascii_hexdigit()).any(|word| word.parse::<Owner>().is_ok())
}
