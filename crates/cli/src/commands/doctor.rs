//! `fencepost doctor`: what a store really promises with its current settings. Each store has its own checks. This
//! module adds a trial lock and the state of the strict tables, and prints the findings.

#[cfg(any(feature = "postgres", feature = "mysql"))]
mod strict_tables;
#[cfg(not(any(feature = "postgres", feature = "mysql")))]
mod strict_tables {
    pub(super) fn findings(_: &crate::arguments::Global) -> impl Future<Output = Vec<super::Finding>> {
        std::future::ready(Vec::new())
    }
}
mod trial;

use std::time::Duration;

use clap::{Args, ValueEnum};
use fencepost::{
    Efficiency, Error, LockName, Locks,
    capabilities::{Class, FenceSource},
    registry,
    store::diagnosis::{self, Finding, Severity},
    url::StoreUrl,
};
use serde::Serialize;

use self::trial::{Trial, forbids_all_locks};
use crate::{
    acquiring::wait_timeout::WaitTimeout,
    arguments::{Global, values::name},
    output::{
        display,
        exit::{self, Ending},
        store_used::StoreUsed,
    },
};

#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// What you need the store for
    ///
    /// Use this in a deployment, to fail with exit code 78 if the store's settings are too weak for your purpose.
    /// Without the flag, `doctor` fails only if this client cannot take a lock at all.
    #[arg(long, value_name = "CLASS")]
    need: Option<Need>,
    /// Try this lock instead of the usual one
    ///
    /// Use this if the store's permissions allow this user only certain names.
    ///
    /// [default: fencepost-doctor-UID]
    #[arg(long, value_name = "NAME", value_parser = name)]
    lock: Option<LockName>,
}

/// What locks are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Need {
    /// Two holders at once would damage data
    Correctness,
    /// Two holders at once would only repeat some work
    Efficiency,
}

/// What `doctor` found out.
#[derive(Debug, Serialize)]
struct Diagnosis {
    /// The name of the store.
    store: &'static str,
    /// Its URL, and where that came from.
    store_used: Option<StoreUsed>,
    /// What it is good for with its current settings: `correctness`, `efficiency`, or `null` if clients cannot take
    /// locks.
    class: Option<Class>,
    /// The checks that could not tell whether the store is safe for correctness. If there is one, `class` is
    /// `efficiency`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cannot_see: Vec<&'static str>,
    /// A restriction of the class, for instance `one host`.
    #[serde(skip_serializing_if = "str::is_empty")]
    scope: &'static str,
    /// Why it has no fence, if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    no_fence: Option<&'static str>,
    /// The result of each check.
    findings: Vec<Finding>,
}

/// Runs `fencepost doctor`.
pub(crate) fn doctor(global: &Global, args: &Doctor) -> Ending {
    // Log only with `--verbose`. The warnings from opening the store are findings too, and would appear twice.
    let _silence = (global.verbose == 0).then(|| tracing::dispatcher::set_default(&tracing::Dispatch::none()));
    let trial = Trial::new(args.lock.clone());

    // Runs in a process like that of `run`, so that a login fails here if it fails there.
    trial.locked_command(global).supervise(async |supervisor| {
        let one_attempt = WaitTimeout::begin(Some(Duration::ZERO));
        let diagnosis = match supervisor.open_with(one_attempt, |builder| builder.for_inspection()).await {
            Ok(locks) => {
                let diagnosis = supervisor.unless_interrupted(Diagnosis::of(global, &locks, &trial)).await;
                locks.close().await;
                diagnosis??
            }
            Err(failure) => match supervisor.unless_interrupted(Diagnosis::without_locks(global, &failure)).await? {
                Some(diagnosis) => diagnosis,
                None => return Err(failure.adding_any(global.store_used().map(|used| format!("the store is {used}")))),
            },
        };

        let printed = global.show(&diagnosis, Diagnosis::for_people);
        let passes = match args.need {
            Some(need) => need.is_met_by(diagnosis.class),
            None => diagnosis.class.is_some() || diagnosis.may_allow_some_names(),
        };
        if printed.exit_code != 0 || passes {
            return Ok(printed);
        }
        Ok(Ending { answered: true, ..Ending::coded("unsupported", exit::UNSUPPORTED) }.saying(diagnosis.verdict()))
    })
}

/// The checks that could not decide the store's class. There are none if the store is known to be unfit for
/// correctness.
fn open_checks(declared: Class, findings: &[Finding]) -> Vec<&'static str> {
    if declared == Class::Efficiency || findings.iter().any(|finding| finding.severity >= Severity::Efficiency) {
        return Vec::new();
    }
    findings.iter().filter(|finding| finding.hides_class()).map(|finding| finding.check).collect()
}

impl Need {
    fn is_met_by(self, class: Option<Class>) -> bool {
        match self {
            Self::Correctness => class == Some(Class::Correctness),
            Self::Efficiency => class.is_some(),
        }
    }
}

impl Diagnosis {
    async fn of(global: &Global, locks: &Locks<Efficiency>, trial: &Trial) -> Result<Self, Error> {
        let mut findings = locks.store().diagnose().await?;
        trial.add_to(&mut findings, global, locks).await;
        findings.extend(strict_tables::findings(global).await);
        let facts = locks.capabilities();
        let no_fence = match facts.fence {
            FenceSource::None(why) => Some(why),
            FenceSource::Issued(_) => None,
        };
        Ok(Self {
            store: facts.store,
            store_used: global.store_used(),
            class: diagnosis::class(facts.class, &findings),
            cannot_see: open_checks(facts.class, &findings),
            scope: facts.scope,
            no_fence,
            findings,
        })
    }

    /// Reports the strict tables of a database that is not set up for locks, since those can be in another store.
    /// `None` if there is nothing to add to the `failure` of opening it.
    async fn without_locks(global: &Global, failure: &Ending) -> Option<Self> {
        if failure.exit_code != exit::UNSUPPORTED {
            return None;
        }
        let tables = strict_tables::findings(global).await;
        if tables.iter().all(|finding| finding.severity == Severity::Unseen) {
            return None;
        }

        let cause = Finding::ok("open", "this database does not open as a store of locks")
            .matters(Severity::Unusable, failure.message.clone()?);
        Some(Self {
            store: registry::capabilities_of(&StoreUrl::parse(&global.store().ok()?).ok()?)?.store,
            store_used: global.store_used(),
            class: None,
            cannot_see: Vec::new(),
            scope: "",
            no_fence: None,
            findings: [cause].into_iter().chain(tables).collect(),
        })
    }

    /// Whether only the permissions for names are in the way of locks.
    fn may_allow_some_names(&self) -> bool {
        self.class.is_none() && !self.findings.iter().any(forbids_all_locks)
    }

    fn verdict(&self) -> String {
        let store = self.store;
        match self.class {
            None if self.may_allow_some_names() => {
                format!("{store}: this client cannot take all locks; try one of its names with `--lock NAME`")
            }
            None => format!("{store}: clients cannot take locks with the current settings"),
            Some(_) if !self.cannot_see.is_empty() => {
                format!("{store}: cannot see whether it is safe for correctness ({})", self.cannot_see.join(", "))
            }
            Some(Class::Efficiency) => format!("{store}: good for efficiency, not for correctness"),
            Some(Class::Correctness) if self.scope.is_empty() => format!("{store}: good for correctness"),
            Some(Class::Correctness) => format!("{store}: good for correctness ({})", self.scope),
        }
    }

    /// A table of all findings, and below it the recommended changes, the worst finding first.
    fn for_people(&self) -> String {
        let mut rows = vec![["RESULT", "CHECK", "SETTING"].map(str::to_owned)];
        for finding in &self.findings {
            rows.push([word(finding.severity).to_owned(), place(finding), display::harmless(&finding.found)]);
        }

        let mut text = format!("{}\n", self.verdict());
        if let Some(why) = self.no_fence {
            text.push_str(&format!("It cannot issue fences, because {why}.\n"));
        }
        if let Some(used) = &self.store_used {
            text.push_str(&format!("Store: {}\n", display::harmless(&used.to_string())));
        }

        text.push('\n');
        text.push_str(&display::aligned(&rows));
        let mut worst: Vec<_> = self.findings.iter().filter(|finding| finding.effect.is_some()).collect();
        worst.sort_by_key(|finding| std::cmp::Reverse(finding.severity));

        for finding in worst {
            text.push_str(&format!(
                "\n{}: {}\n",
                place(finding),
                display::harmless(finding.effect.as_deref().unwrap_or_default())
            ));
            if let Some(change) = &finding.change {
                text.push_str(&format!("  change:   {}\n", display::harmless(change)));
            }
            if let Some(scenario) = finding.scenario {
                let page = format!("docs/reference/fault-results.md#{scenario}");
                text.push_str(&format!("  shown by: fencepost lab run {scenario} ({page})\n"));
            }
        }
        text
    }
}

fn place(finding: &Finding) -> String {
    match &finding.server {
        Some(server) => format!("{} of {}", finding.check, display::harmless(server)),
        None => finding.check.to_owned(),
    }
}

fn word(severity: Severity) -> &'static str {
    match severity {
        Severity::Ok => "ok",
        Severity::Unseen => "cannot see",
        Severity::Risk => "risk",
        Severity::Efficiency => "efficiency only",
        Severity::Unusable => "no locks",
    }
}
