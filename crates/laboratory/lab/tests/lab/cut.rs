//! Relays cut networks as the kernel does.

use fencepost_history::{Event, What};
use fencepost_lab::{
    CutBy, Verdict, Wish,
    agent::Client,
    matrix::{Cell, cells, subjects},
    scenarios,
};

use crate::matrix::{assert_as_expected, plan, played};

/// Runs `work` on a new thread and runtime. They are in private namespaces if `wish` asks for that and the kernel
/// allows it.
pub(crate) fn apart<T: Send>(wish: Wish, work: impl AsyncFnOnce(CutBy) -> T + Send) -> T {
    std::thread::scope(|scope| {
        let apart = scope.spawn(|| {
            let cut_by = CutBy::choose(wish);
            eprintln!("{}", cut_by.said());
            // More threads than cells at once: a cell that blocks to start a process must not stall another's relays.
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(8).enable_all().build().expect("a runtime");
            runtime.block_on(work(cut_by))
        });
        apart.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Runs this library's cells that cut the network, on the stores that support network namespaces.
async fn cut(cut_by: CutBy) -> Vec<Cell> {
    let chosen: Vec<_> = scenarios::ALL.iter().copied().filter(|scenario| scenario.cuts_the_network()).collect();
    let ours: Vec<_> =
        subjects().into_iter().filter(|on| on.client == Client::Library && on.store.takes_hosts()).collect();
    played(&plan(cells(&chosen, &ours), cut_by)).await
}

/// Whether a note or a fault in the cell's history contains this text.
pub(crate) fn says(cell: &Cell, word: &str) -> bool {
    let says = |event: &Event| match &event.what {
        What::Note { text } => text.contains(word),
        What::Fault { fault, .. } => fault.contains(word),
        _ => false,
    };
    cell.worst().is_some_and(|trial| trial.events.iter().any(says))
}

/// The test of the whole matrix expects the same verdicts, and cuts these networks with namespaces if it can.
#[test]
#[ignore = "needs Debian's servers; extended; alone"]
fn every_cell_comes_out_the_same_with_relays() {
    let done = apart(Wish::Relays, cut);
    assert_as_expected(&done);
    for cell in done {
        assert!(says(&cell, "relays were asked for; cut by relays instead"), "{}", name(&cell));
    }
}

/// A run that demands what the machine lacks gets no verdict at all.
#[test]
fn a_demand_for_namespaces_is_not_met_by_relays() {
    let why = "the kernel refuses a network of our own".to_owned();
    for cell in apart(Wish::Relays, async |_| cut(CutBy::Nothing { why }).await) {
        assert_eq!(cell.verdict(), Verdict::NotRun, "{}", name(&cell));
        assert!(cell.worst().is_some_and(|trial| trial.why.contains("the kernel refuses")), "{}", name(&cell));
    }
}

fn name(cell: &Cell) -> String {
    format!("{} on {}: {}", cell.scenario.about().name, cell.subject, cell.worst().map_or("", |trial| &trial.why))
}
