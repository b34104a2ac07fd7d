//! Converts a result to the JSON text that the store keeps. The work is done by then, so each failure must be an error,
//! which the client can record.
//!
//! # Design
//!
//! **The text is stored as it is,** so that numbers keep their digits and objects the order of their keys, whichever
//! language reads them. Rejected: `serde_json::Value`, which rounds to 64 bits, and its feature `arbitrary_precision`,
//! which would change how the user's own program parses numbers.

mod canonical;
mod check;
mod readable;

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::{Serialize, de::DeserializeOwned, ser::Error as _};
use serde_json::{
    Error,
    value::{RawValue, to_raw_value},
};

use crate::cell::MAX_CELL_BYTES;
pub(super) use canonical::is_same;
pub use canonical::payload_bytes;
use readable::Readable;

pub(super) type Json = Box<RawValue>;

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Json, Error> {
    catch_panic(|| {
        check::count_hidden_somes(value)?;
        let json = to_raw_value(value)?;
        // Text can hold what many parsers refuse, such as `1e999` or half a surrogate pair. The brackets stand for the
        // two levels that the record adds.
        serde_json::from_str::<Readable>(&format!("[[{json}]]"))?;
        Ok(json)
    })
}

/// Also checks that later calls can read the value, and don't get `None` where it has a `Some`.
pub(crate) fn encode_readable<T: Serialize + DeserializeOwned>(value: &T) -> Result<Json, Error> {
    let json = encode(value)?;
    if json.get().len() > MAX_CELL_BYTES {
        return Ok(json); // it will not be stored, so nobody reads it
    }
    catch_panic(|| {
        let replayed: T = serde_json::from_str(json.get())?;
        if check::count_hidden_somes(&replayed)? < check::count_hidden_somes(value)? {
            return Err(Error::custom("it has a `Some` that is written as null, and would come back as `None`"));
        }
        Ok(json)
    })
}

fn catch_panic<T>(convert: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(convert)).unwrap_or_else(|_| Err(Error::custom("the conversion has panicked")))
}
