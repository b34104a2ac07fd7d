//! `relay URL MICROSECONDS` prints a URL that reaches the store with this added round trip, until its input closes.
#![allow(clippy::print_stdout)] // it is a command itself

#[path = "../src/distance.rs"]
mod distance;

use std::{env, error::Error, io, time::Duration};

fn main() -> Result<(), Box<dyn Error>> {
    let [_, url, round_trip] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: relay URL MICROSECONDS".into());
    };
    println!("{}", distance::put(url, Duration::from_micros(round_trip.parse()?))?);
    io::read_to_string(io::stdin())?;
    Ok(())
}
