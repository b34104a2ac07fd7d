//! The table of `docs/guarantees.md`, from the expectations that the laboratory tests.

use fencepost_lab::{
    Verdict,
    matrix::{self, Cell},
};

/// Each row's title and scenarios. A store gets the first one that is tested on it.
const FAULTS: [(&str, &[&str]); 7] = [
    ("holder dies", &["holder-killed"]),
    ("holder is cut off", &["cut-off"]),
    ("holder is paused", &["kleppmann-pause"]),
    ("write arrives late", &["write-in-flight"]),
    ("server's clock jumps", &["server-clock-jumps"]),
    ("failover", &["crash-before-replication", "leader-dies"]),
    ("backup is restored", &["snapshot-restored"]),
];

/// Each column's title and subjects.
const STORES: [(&str, &[&str]); 6] = [
    ("Redis", &["redis", "sentinel"]),
    ("Redis, `fence=clock`", &["redis/fenced", "sentinel/fenced"]),
    ("PostgreSQL", &["postgres", "postgres-standby"]),
    ("MariaDB", &["mysql"]),
    ("etcd", &["etcd", "etcd-cluster"]),
    ("ZooKeeper", &["zookeeper", "zookeeper-ensemble"]),
];

pub(super) fn main_faults() -> String {
    let cells = matrix::expected_cells();
    let titles = STORES.map(|(title, _)| title).join(" | ");
    let mut table = format!("| fault | {titles} |\n|---|{}\n", "---|".repeat(STORES.len()));
    for (fault, names) in FAULTS {
        let entries = STORES.map(|(_, subjects)| {
            let mut row = cells.iter().filter(|cell| names.contains(&cell.scenario.about().name));
            row.find(|cell| subjects.contains(&cell.subject.to_string().as_str())).map_or("–", entry)
        });
        table.push_str(&format!("| [{fault}](reference/fault-results.md#{}) | {} |\n", names[0], entries.join(" | ")));
    }
    table
}

fn entry(cell: &Cell) -> &'static str {
    match cell.expected.verdict {
        Verdict::Ok | Verdict::Blocked => "yes",
        _ if cell.scenario.protects_data(cell.subject) => "by fence",
        _ => "**no**",
    }
}
