//! The PostgreSQL database that `migrate` and `fence-table` change.

use fencepost::url::StoreUrl;
use fencepost_postgres::{SCHEME, SESSION_SCHEME};

use crate::{arguments::Global, output::exit::Ending};

/// The URL of the database that `--store` names. `--print` works without a database.
pub(crate) fn url(global: &Global, print: bool) -> Result<StoreUrl, Ending> {
    let url = match global.configured_store()? {
        Some(url) => StoreUrl::parse(url)?,
        None if print => StoreUrl::parse("postgres://anybody@/")?,
        None => return Err(Ending::usage("no store is set; name the database with --store postgres://HOST/DATABASE")),
    };
    if ["moving_to", "moving_from"].iter().any(|option| url.clone().take(option).is_some()) {
        return Err(Ending::usage("this URL names the two stores of a move; name only the database, by its own URL"));
    }
    if !SCHEME.names.contains(&url.scheme()) && !SESSION_SCHEME.names.contains(&url.scheme()) {
        let message = format!(
            "a `{}:` store does not need this subcommand, which changes the tables of a PostgreSQL database; if you \
             meant such a database, name it with --store postgres://HOST/DATABASE",
            url.scheme()
        );
        return Err(Ending::usage(message));
    }
    Ok(url)
}
