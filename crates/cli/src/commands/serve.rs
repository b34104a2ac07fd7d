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
        logging, systemd,
    },
};

#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// ADDRESS:PORT or unix:PATH to listen on
    ///
    /// By default, only this host can connect. To serve other hosts, give an address such as 0.0.0.0:7171, together
    /// with --tokens and either a certificate or --plaintext. A Unix socket serves everybody who may write to it.
    #[arg(long, value_name = "WHERE", default_value_t)]
    listen: Listen,
    /// Require one of the tokens in this file
    ///
    /// Without tokens, a TCP port serves only the service's own user and root, apart from probes and metrics. The file
    /// has one line per token, in the form NAME TOKEN read|write, optionally followed by a prefix that limits the token
    /// to the locks whose names begin with it.
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Serve every user of this host, and proxies, without tokens
    ///
    /// Use this only if everybody who can reach the loopback address may take and break locks, as in a pod, or behind a
    /// proxy that authenticates its clients. Any other address still needs --tokens.
    #[arg(long, conflicts_with = "tokens")]
    no_auth: bool,
    /// Serve HTTPS with this certificate, in PEM format
    ///
    /// Use it with --tls-key when clients connect over a network, since their tokens could otherwise be read on the
    /// way.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert, in PEM format
    ///
    /// Make this file readable only by the service's user.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Allow other hosts to connect without TLS
    ///
    /// Use this only if something else protects the connection, such as a proxy that terminates TLS.
    #[arg(long)]
    plaintext: bool,
    /// Accept this host name in requests; can be repeated
    ///
    /// The service accepts only localhost and IP addresses by default, because otherwise any web page that you visit
    /// could reach it. Add each name that your clients use, such as locks.example.com. This flag needs
    /// --tokens or --no-auth.
    #[arg(long = "host", value_name = "NAME")]
    hosts: Vec<String>,
    /// How long holders may finish at a shutdown
    ///
    /// After INT or TERM, clients that hold a lock through a stream get this much time to end their work before the
    /// service releases it. Keep it below the time after which your service manager kills the service. A detached lease
    /// that would end with the service, as in a directory, can delay the stop for the rest of its TTL.
    #[arg(long, value_name = "SPAN", value_parser = span, default_value = "10s")]
    grace: Duration,
    /// Report names with this prefix separately in the metrics
    ///
    /// Metrics don't have a label for each lock, since there can be millions. Use this to tell kinds of lock apart,
    /// such as `orders/`, by the label `group`. You can repeat the flag.
    #[arg(long = "metric-group", value_name = "PREFIX")]
    metric_groups: Vec<String>,
    /// Serve only the process that started this one
    ///
    /// The clients for Node and Java use this to run a service of their own, so you rarely need it yourself. The
    /// service prints the address of a socket that only this user can reach, ignores signals, and exits when its stdin
    /// closes.
    #[arg(long, conflicts_with_all = ["listen", "tokens", "no_auth", "tls_cert", "tls_key", "plaintext", "hosts", "grace"])]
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
    // A host can have one private service for each core. On one thread, it also writes its replies in larger batches.
    let mut builder = if args.private {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };

    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Ending::internal(format!("cannot start: {error}")),
    };

    let ending = runtime.block_on(async {
        if args.private {
            let metric_groups = args.metric_groups.clone();
            return private::serve(global, args.config(&global.namespace()?), &metric_groups).await;
        }

        if matches!(args.listen, Listen::Tcp(address) if !address.ip().to_canonical().is_loopback()) {
            global.require_named_store("have its own locks")?;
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
        if !systemd::has_started_another_process()
            && let Err(error) = systemd::notify("READY=1")
        {
            say(format!("warning: cannot notify systemd that this service is ready: {error}"));
        }

        let stop = async {
            signals.next_end().await;
            say(format!("stopping; clients have {grace:?} to finish their work, unless another signal arrives"));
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
        config.no_auth = self.no_auth;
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
