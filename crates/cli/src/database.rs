//! The SQL database that `migrate` and `fence-table` change.

use fencepost::{registry, url::StoreUrl};

use crate::{arguments::Global, output::exit::Ending};

/// A database, by the kind of its server.
pub(crate) enum Database {
    #[cfg(feature = "postgres")]
    Postgres(StoreUrl),
    #[cfg(feature = "mysql")]
    Mysql(StoreUrl),
}

/// The URL for `--print`, which works without a database.
const ANY_DATABASE: &str = if cfg!(feature = "postgres") { "postgres://anybody@/" } else { "mysql://anybody@host/any" };

impl Database {
    /// The database that `--store` names.
    pub(crate) fn named(global: &Global, print: bool) -> Result<Self, Ending> {
        let url = match global.configured_store()? {
            Some(url) => StoreUrl::parse(url)?,
            None if print => StoreUrl::parse(ANY_DATABASE)?,
            None => {
                return Err(Ending::usage("no store is set; name the database with --store postgres://HOST/DATABASE"));
            }
        };
        if ["moving_to", "moving_from"].iter().any(|option| url.clone().take(option).is_some()) {
            return Err(Ending::usage(
                "this URL names the two stores of a move; name only the database, by its own URL",
            ));
        }

        let scheme = url.scheme();
        #[cfg(feature = "postgres")]
        if [fencepost_postgres::SCHEME, fencepost_postgres::SESSION_SCHEME].iter().any(|it| it.names.contains(&scheme))
        {
            return Ok(Self::Postgres(url));
        }
        #[cfg(feature = "mysql")]
        if fencepost_mysql::SCHEME.names.contains(&scheme) {
            return Ok(Self::Mysql(url));
        }
        if registry::capabilities_of(&url).is_none() {
            return Err(registry::no_store_for(scheme).into());
        }
        Err(Ending::usage(format!(
            "a `{scheme}:` store does not need this subcommand, which changes the tables of a PostgreSQL or MySQL \
             database; if you meant such a database, name it with --store postgres://HOST/DATABASE"
        )))
    }
}
