//! The rules on the stores of this repository. `src/sites/plan.rs` says which rule runs where.

fn main() -> std::process::ExitCode {
    fencepost_conformance::sites::run_suite()
}
