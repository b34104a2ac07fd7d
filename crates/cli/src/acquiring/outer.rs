//! The grants of all `run`, `once`, `elect` and `cron` calls that this process runs under, from its environment.

pub(crate) fn locks() -> Vec<String> {
    lines_of(["FENCEPOST_OUTER_LOCKS", "FENCEPOST_LOCK"])
}

pub(crate) fn owners() -> Vec<String> {
    lines_of(["FENCEPOST_OUTER_OWNERS", "FENCEPOST_OWNER"])
}

fn lines_of(variables: [&str; 2]) -> Vec<String> {
    let values = variables.map(|variable| std::env::var(variable).unwrap_or_default());
    values.iter().flat_map(|value| value.lines()).map(str::to_owned).collect()
}
