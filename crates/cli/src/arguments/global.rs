//! The flags of all subcommands, and the store that they select.

use std::{path::Path, sync::OnceLock};

use clap::{ArgMatches, Args, parser::ValueSource};
use fencepost::{
    LockName, Namespace,
    config::{self, Resolved, Source},
    memory, registry,
    url::StoreUrl,
};
use fencepost_core::secret::masked;

use super::{default_directory, values::namespace};
use crate::output::{
    exit::{self, Ending},
    log_line, logging, stdout,
    store_used::StoreUsed,
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    // The long help of this flag lists the stores of this build.
    #[arg(long, value_name = "URL", env = "FENCEPOST_STORE", hide_env_values = true, global = true)]
    #[arg(help = STORE, long_help = store_help())]
    store: Option<String>,
    #[arg(skip)]
    choice: Choice,
    /// Keep these locks apart from others
    ///
    /// Programs with different namespaces share no locks, even on the same store, so use one for each application or
    /// environment that shares a server.
    ///
    /// [default: the configuration file's namespace, or else fencepost]
    #[arg(long, env = "FENCEPOST_NAMESPACE", value_parser = namespace, global = true)]
    namespace: Option<Namespace>,
    /// Print JSON instead of text
    ///
    /// Use this in scripts, because the wording of the text can change between releases, whereas the JSON fields stay.
    /// Output goes to stdout. Failures, and subcommands that have no output of their own, print one line of JSON on
    /// stderr.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print no messages or warnings
    ///
    /// Use this when a script only needs the exit code. A mistake in the command line or the configuration is still
    /// reported, and the output of your own command is unaffected.
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Log what happens to stderr; -vv logs more
    ///
    /// Use -v to follow each step of a lock, for example to find out why a command is waiting. With -vv, the log has
    /// every detail, including those of the libraries that talk to the store.
    #[arg(short, long, action = clap::ArgAction::Count, global = true, conflicts_with = "quiet")]
    pub(crate) verbose: u8,
}

const STORE: &str = "Where the locks are kept, as a URL or a name";

/// Ends the URL of the default directory in a command's environment. It leads to the same place, and tells a nested
/// `fencepost` that nobody has named this store.
const UNNAMED: &str = "/.";

const CHOOSING_A_STORE: &str = "\
Work for several hosts needs a store: `cron`, `elect`, `once`, --schedule, --once-per, and `serve` beyond loopback exit \
with 78 if none is set.

A password in this flag shows in the process list for a moment, and stays in your shell's history. Set FENCEPOST_STORE \
instead, or put the password into a file and name that in the URL, as in ?password_file=/path.

To give a store a name, add a line such as prod = \"redis://10.0.0.5\" to the table [stores] in \
/etc/fencepost/config.toml or ~/.config/fencepost/config.toml.

`lab` starts its own servers, so instead of a URL it takes one of the names that `lab list` prints, such as redis.

[default: the configuration file's default, or else a directory that only this user and host share]";

/// The help of `--store`, with the URL of each store of this build.
/// It omits the memory store, whose locks exclude no other process.
fn store_help() -> String {
    let stores = registry::SCHEMES.iter().filter(|scheme| scheme.names != memory::SCHEME.names);
    // An entry without a scheme name is a variant of another store, which an option selects.
    let urls = stores.filter_map(|scheme| {
        let name = scheme.names.first()?;
        let url = (scheme.capabilities)().url;
        // A store with several schemes has only the URL of the first one in its capabilities.
        let own = url.split_once(':').is_some_and(|(of, _)| of == *name);
        Some(if own { url.to_owned() } else { format!("{name}:…") })
    });
    let urls = urls.collect::<Vec<_>>().join(", ");
    format!(
        "{STORE}\n\nClients exclude each other only if they use the same store, so give every host the same one. \
         This build accepts these URLs: {urls}\n\n{CHOOSING_A_STORE}"
    )
}

/// The store of this process.
#[derive(Debug, Default)]
struct Choice {
    by_flag: bool,
    /// Read at the first use, so that a broken file does not stop a subcommand that needs no store.
    configured: OnceLock<Result<Option<Resolved>, Ending>>,
    /// The URL of the default directory. All processes of a call must agree on it.
    directory: OnceLock<Result<String, Ending>>,
    /// The namespace of the file. It is read only if neither the flag nor its variable states one.
    namespace: OnceLock<Result<Option<Namespace>, Ending>>,
}

impl Global {
    /// Starts the log. Call it in the process that does the work.
    pub(crate) fn start_logging(&self) {
        logging::start(self.verbose, self.warns());
    }

    /// Prints a result as text, or as JSON with `--json`.
    #[must_use = "the answer may not have been written"]
    pub(crate) fn show<T: serde::Serialize>(&self, answer: &T, in_words: impl FnOnce(&T) -> String) -> Ending {
        if self.json { stdout::print_json(answer) } else { stdout::print(&masked(&in_words(answer))) }
    }

    /// Whether to print warnings. With `--json`, programs read stderr too, so only a JSON log has them.
    pub(crate) fn warns(&self) -> bool {
        !self.quiet && (!self.json || log_line::is_json())
    }

    /// Notes whether the store comes from the flag or from its variable. If the flag has the variable's URL without its
    /// secret, as after a restart that hides a password, this puts the secret back.
    pub(crate) fn note_sources(&mut self, matches: &ArgMatches) {
        self.choice.by_flag = matches.value_source("store") == Some(ValueSource::CommandLine);
        if let Ok(url) = std::env::var("FENCEPOST_STORE")
            && self.store == Some(StoreUrl::passed_on(&url))
        {
            self.store = Some(url);
        }
    }

    /// Fails if a name is a store's URL whose `--store` is missing. A URL can also be the name of the one lock in a
    /// configured store, such as that of the database that a migration changes.
    pub(crate) fn check_for_misplaced_store(&self, names: &[LockName]) -> Result<(), Ending> {
        let is_store = |name: &str| {
            name.contains(":/") && StoreUrl::parse(name).is_ok_and(|url| registry::capabilities_of(&url).is_some())
        };
        let may_be_meant = self.choice.by_flag || names.len() == 1 && self.configured_store()?.is_some();
        if may_be_meant || !names.iter().any(|name| is_store(name.as_str())) {
            return Ok(());
        }
        // The message omits the name, which can contain a password.
        Err(Ending::usage(
            "one of the lock names is the URL of a store, so the locks would not be in that store; write --store before \
             it, or if you do mean it as a name, add --store with the store for the locks",
        ))
    }

    /// The text of `--store` or its variable.
    #[cfg(has_lab)]
    pub(crate) fn stated_store(&self) -> Option<&str> {
        self.store.as_deref()
    }

    /// The text of `--store`, if it is on the command line. Another call then needs it too, to reach the same store.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub(crate) fn store_flag(&self) -> Option<&str> {
        self.store.as_deref().filter(|_| self.choice.by_flag)
    }

    /// The store's URL, if the flag, the variable or the configuration file gives one.
    pub(crate) fn configured_store(&self) -> Result<Option<&str>, Ending> {
        let configured =
            self.choice.configured.get_or_init(|| logging::during(self.verbose, self.warns(), || self.resolve()));
        Ok(configured.as_ref().map_err(|ending| ending.clone().despite_quiet())?.as_ref().map(Resolved::url))
    }

    fn resolve(&self) -> Result<Option<Resolved>, Ending> {
        match self.store.as_deref() {
            // The usual cause is an unset shell variable. The default store may exclude no client on another host.
            Some("") => Err(Ending::usage(
                "the store URL is empty; set --store or FENCEPOST_STORE to a URL, or remove both to use the default store",
            )),
            // To the library, this name means FENCEPOST_STORE first. A flag wins over the variable.
            Some(name @ "default") => Ok(Some(config::named(name)?)),
            Some(store) => Ok(Some(config::resolve(store)?)),
            None => Ok(config::default_store()?),
        }
    }

    /// The store's URL: the configured one, or else a directory in the user's state directory.
    pub(crate) fn store(&self) -> Result<String, Ending> {
        match self.configured_store()? {
            Some(url) => Ok(url.to_owned()),
            None => self.choice.directory.get_or_init(default_directory::url).clone().map_err(Ending::despite_quiet),
        }
    }

    /// The namespace: from the flag or its variable, or else from the configuration file.
    pub(crate) fn namespace(&self) -> Result<Namespace, Ending> {
        if let Some(stated) = &self.namespace {
            return Ok(stated.clone());
        }
        self.configured_store()?;
        let configured = self.choice.namespace.get_or_init(|| match self.choice.configured.get() {
            Some(Ok(Some(store))) if matches!(store.source(), Source::File { .. }) => Ok(store.namespace()?),
            _ => Ok(config::namespace()?),
        });
        Ok(configured.clone().map_err(Ending::despite_quiet)?.unwrap_or_default())
    }

    /// Whether the subcommand has asked for a store, and none is configured.
    pub(crate) fn uses_local_directory(&self) -> bool {
        matches!(self.choice.configured.get(), Some(Ok(None)))
    }

    pub(crate) fn is_memory_store(&self) -> Result<bool, Ending> {
        Ok(StoreUrl::parse(&self.store()?).is_ok_and(|url| memory::SCHEME.names.contains(&url.scheme())))
    }

    /// Fails if a lock in the store would keep no other process out.
    pub(crate) fn refuse_memory_store(&self) -> Result<(), Ending> {
        if self.is_memory_store()? {
            return Err(Ending::usage(
                "`memory:` locks exist only in this process, so they would keep nobody out; name another store, such \
                 as file:/PATH for one host",
            ));
        }
        Ok(())
    }

    /// Fails if work for several hosts has only the default directory. `harm` is what each host would then do.
    pub(crate) fn require_named_store(&self, harm: &str) -> Result<(), Ending> {
        let directory = match self.configured_store()?.map(|url| url.strip_suffix(UNNAMED)) {
            None => default_directory::url_to_suggest(),
            Some(Some(inherited)) if inherited.ends_with("/.local/state/fencepost") => inherited.to_owned(),
            Some(_) => return Ok(()),
        };
        Err(Ending::coded("unsupported", exit::UNSUPPORTED).despite_quiet().saying(format!(
            "no store is set, so every host and user would {harm}; set FENCEPOST_STORE to a store that all hosts share \
             (cron and systemd do not read your shell profile), or if you have only one host, set \
             FENCEPOST_STORE={directory}"
        )))
    }

    /// The store that the subcommand used, and where its URL came from. `None` unless the subcommand has asked for a
    /// store, and got a valid URL.
    pub(crate) fn store_used(&self) -> Option<StoreUsed> {
        let configured = self.choice.configured.get()?.as_ref().ok()?;
        let source = match (&self.store, configured) {
            (Some(_), _) if self.choice.by_flag => "flag",
            (Some(_), _) => "variable",
            (None, Some(_)) => "file",
            (None, None) => "default",
        };
        let url = StoreUrl::parse(&self.store().ok()?).ok()?.to_string();
        let namespace = self.choice.namespace.get().and_then(|read| Some(read.as_ref().ok()?.as_ref()?.to_string()));
        let mut used = StoreUsed { url, source: source.to_owned(), name: None, file: None, line: None, namespace };
        if let Some(Source::File { name, path, line, .. }) = configured.as_ref().map(Resolved::source) {
            used.name = Some(name.clone());
            used.file = Some(path.display().to_string());
            used.line = Some(*line as u64);
        }
        Some(used)
    }

    /// The value of `FENCEPOST_STORE` for a command. It has no secret.
    pub(crate) fn store_to_pass_on(&self) -> String {
        match self.choice.configured.get() {
            Some(Ok(Some(store))) => store.passed_on(),
            _ => format!("{}{UNNAMED}", self.store().unwrap_or_default()),
        }
    }

    /// A hint for the message that a lock is free, if the user may have meant another store.
    pub(crate) fn wrong_store_hint(&self) -> Option<String> {
        let url = StoreUrl::parse(&self.store().ok()?).ok().filter(|url| url.scheme() == "file")?;
        let directory = Path::new(url.path());
        if !directory.exists() {
            return Some(format!("{} does not exist, so no lock was ever acquired there", directory.display()));
        }
        let by_default = || format!("without --store, fencepost looks in {}", directory.display());
        self.uses_local_directory().then(by_default)
    }
}
