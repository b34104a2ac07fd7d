//! The real client in virtual time, from the seed in `FENCEPOST_SEED` on. For more seeds:
//! `cargo run -p fencepost-sim -- client FIRST..END`.

use fencepost_sim::client::{run, trace};

const SEEDS: u64 = 200;

#[test]
fn the_client_keeps_its_promises_under_faults() {
    let mut grants = 0;
    let mut faults = 0;
    let first = std::env::var("FENCEPOST_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    for seed in first..first + SEEDS {
        let outcome = run(seed);
        assert!(
            outcome.violations.is_empty(),
            "cargo run -p fencepost-sim -- client {seed}\n{:#?}",
            outcome.violations
        );
        grants += outcome.grants as u64;
        faults += outcome.faults as u64;
    }
    assert!(grants > 10 * SEEDS && faults > 3 * SEEDS, "only {grants} grants and {faults} faults");
}

/// The second run is another process, with other addresses, hashers and process id.
#[test]
fn a_seed_gives_one_history_byte_for_byte() {
    for seed in 0..10 {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_fencepost-sim"));
        let printed = String::from_utf8(program.args(["client", &seed.to_string()]).output().unwrap().stdout).unwrap();
        let history = trace(seed).history;
        assert!(history.contains("Granted"), "{history}");
        let difference = history.lines().zip(printed.lines()).find(|(first, second)| first != second);
        assert!(
            history == printed,
            "seed {seed}: {difference:#?}\nlook for a `select!` without `biased`, or a `HashMap`"
        );
    }
}
