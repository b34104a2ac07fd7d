//! `fencepost serve`: locks over HTTP. The crate `fencepost-serve` does the work.

mod private;

use std::{io, path::PathBuf, time::Duration};

use clap::Args;
use fencepost::Namespace;
use fencepost_serve::{Config, Listen, Service, Tls};

use crate::{
    acquiring::connection,
    arguments::{Global, values::span},
    os::{
        self,
        signals::{self, Signals},
    },
    output::{
        exit::{self, Ending},
        logging,
    },
};

#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// Where clients connect: ADDRESS:PORT, or unix:PATH
    #[arg(long, value_name = "WHERE", default_value_t)]
    listen: Listen,
    /// File with a line for each token: NAME TOKEN read|write [PREFIX]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// File with the certificate of the service, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// File with the key of the certificate, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Serve other hosts without TLS, for instance behind a proxy that has it
    #[arg(long)]
    plaintext: bool,
    /// A name that clients use for the service, beside localhost and addresses; can be repeated
    #[arg(long = "host", value_name = "NAME")]
    hosts: Vec<String>,
    /// After INT or TERM: how long clients have to end their work before the service releases their locks
    #[arg(long, value_name = "SPAN", value_parser = span, default_value = "10s")]
    grace: Duration,
    /// Give the metrics of locks whose names begin with this the label `group`; can be repeated
    #[arg(long = "metric-group", value_name = "PREFIX")]
    metric_groups: Vec<String>,
    /// Serve only the parent process: print the address of a socket that only this user can reach, ignore signals, and
    /// end when stdin closes
    #[arg(long, conflicts_with_all = ["listen", "tokens", "tls_cert", "tls_key", "plaintext", "hosts", "grace"])]
    private: bool,
}

/// Runs `fencepost serve`.
pub(crate) fn serve(global: &Global, args: Serve) -> Ending {
    logging::start(global.verbose, !global.quiet);
    // Block the signals before other threads start, so that they inherit the mask.
    let held = match signals::hold() {
        Ok(held) => held,
        Err(error) => return Ending::internal(error.to_string()),
    };

    os::allow_many_files(); // each waiting client has a connection
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if args.private {
        builder.worker_threads(1); // a host can have one such service for each core
    }

    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Ending::internal(format!("cannot start: {error}")),
    };

    let ending = runtime.block_on(async {
        if args.private {
            return private::serve(global, args.config(&global.namespace()?)).await;
        }

        let signals = Signals::of(held).map_err(|error| Ending::internal(error.to_string()))?;
        let locks = tokio::select! {
            locks = connection::open_for_service(global, &args.metric_groups) => locks?,
            signal = signals.next_end() => return Err(Ending::interrupted(signal)),
        };
        let say = |line: String| {
            if !global.quiet {
                exit::say(&line)
            }
        };

        let grace = args.grace;
        let scheme = if args.tls_cert.is_some() { "https" } else { "http" };
        let service = Service::bind(locks, args.config(&global.namespace()?)).await.map_err(refused)?;
        // Programs read the address from this line, so it comes first and has nothing after the address.
        say(format!("serving locks at {}", service.address()));
        if let Listen::Tcp(address) = service.address() {
            let is_any = address.ip().is_unspecified();
            let host = if is_any { format!("localhost:{}", address.port()) } else { address.to_string() };
            say(format!("the page of locks, jobs and leaders is at {scheme}://{host}/"));
        }

        let stop = async {
            signals.next_end().await;
            say(format!("stopping; clients have {grace:?} to end their work, or until the next signal"));
        };
        service.run_until(stop, async { _ = signals.next_end().await }).await;
        Ok(Ending::done())
    });

    runtime.shutdown_background();
    ending.unwrap_or_else(|ending| ending)
}

impl Serve {
    fn config(self, namespace: &Namespace) -> Config {
        let mut config = Config::default();
        config.listen = self.listen;
        config.tokens = self.tokens;
        config.tls = self.tls_cert.zip(self.tls_key).map(|(certificate, key)| Tls { certificate, key });
        config.plaintext = self.plaintext;
        config.hosts = self.hosts;
        config.grace = self.grace;
        config.namespace = Some(namespace.to_string());
        config
    }
}

fn refused(error: io::Error) -> Ending {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            Ending::coded("permission_denied", exit::PERMISSION).saying(error.to_string())
        }
        _ => Ending::usage(error.to_string()),
    }
}
