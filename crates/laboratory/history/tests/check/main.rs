//! The checker finds what is wrong, and nothing else.

mod attribution;
mod brute_force;
mod downgrades;
mod examples;
mod model;
mod reading;
