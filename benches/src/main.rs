//! Measures Fencepost beside other locks, and under growing load. `scripts/compare` runs it; `docs/comparison.md` has the
//! method and the results.

mod contender;
mod growth;
mod load;
mod peers;
mod server;
mod worker;

use std::{env, fs};

use anyhow::{Context, Result, bail};

use crate::server::STORES;

const PAGE: &str = "docs/comparison.md";

fn main() -> Result<()> {
    let words: Vec<_> = env::args().skip(1).collect();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {
            publish("peers", &peers::tables(&STORES)?)?;
            publish("growth", &growth::tables(&STORES, None)?)?;
        }
        ["peers"] => publish("peers", &peers::tables(&STORES)?)?,
        ["growth"] => publish("growth", &growth::tables(&STORES, None)?)?,
        ["peers", store] => print!("{}", peers::tables(&[store])?),
        ["growth", store] => print!("{}", growth::tables(&[store], None)?),
        ["growth", store, load] => print!("{}", growth::tables(&[store], Some(load))?),
        // The program starts itself with these.
        ["contend", lock, url] => runtime()?.block_on(contender::serve(lock, url))?,
        ["hold", millis] => println!("{}", runtime()?.block_on(contender::hold(millis.parse()?))),
        ["load", load, url] => runtime()?.block_on(load::serve(load, url))?,
        _ => bail!("usage: scripts/compare [peers [STORE] | growth [STORE [LOAD]]]"),
    }
    Ok(())
}

/// Prints tables, and puts them between their markers on the page.
fn publish(part: &str, tables: &str) -> Result<()> {
    print!("{tables}");
    let page = fs::read_to_string(PAGE).context(PAGE)?;
    let [begin, end] = ["begin", "end"].map(|edge| format!("<!-- {edge} of {part}, by scripts/compare -->\n"));
    let (before, rest) = page.split_once(&begin).with_context(|| format!("{PAGE} lacks {begin}"))?;
    let (_, after) = rest.split_once(&end).with_context(|| format!("{PAGE} lacks {end}"))?;
    Ok(fs::write(PAGE, format!("{before}{begin}{tables}\n{end}{after}"))?)
}

/// The head of a Markdown table.
fn table(columns: &[&str]) -> String {
    format!("\n| {} |\n|{}\n", columns.join(" | "), "---|".repeat(columns.len()))
}

/// A number with no more decimals than a measurement supports.
fn rounded(number: f64) -> String {
    format!(
        "{number:.*}",
        if number.fract() == 0.0 { 0 } else { usize::from(number < 10.0) + usize::from(number < 1.0) }
    )
}
