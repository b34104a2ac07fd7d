//! Reads a fence from a number, or from a string of digits. JavaScript can write a large fence only as a string.

use serde::{Deserialize, Deserializer, de::Error};

#[derive(Deserialize)]
#[serde(untagged, expecting = "a fence must be a whole number, or a string of its digits")]
enum Written {
    Number(u64),
    Digits(String),
}

pub(crate) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let number = |written| match written {
        Written::Number(number) => Ok(number),
        Written::Digits(digits) => digits.parse().map_err(|error| D::Error::custom(format!("fence: {error}"))),
    };
    Option::deserialize(deserializer)?.map(number).transpose()
}
