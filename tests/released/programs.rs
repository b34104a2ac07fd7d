//! Small programs for each release compile, and the tests among them pass. README.md says what they are.

mod clients;
mod laboratory;
mod paths;
mod service;
mod uses;

#[path = "../../crates/serve/tests/service/world.rs"]
mod world;

#[path = "0.1.3/examples.rs"]
mod release_0_1_3;

#[path = "0.1.4/examples.rs"]
mod release_0_1_4;

#[path = "0.1.5/examples.rs"]
mod release_0_1_5;

#[path = "0.1.6/examples.rs"]
mod release_0_1_6;

#[path = "0.1.7/examples.rs"]
mod release_0_1_7;
