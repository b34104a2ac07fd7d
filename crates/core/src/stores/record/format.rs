//! The format version of stored JSON.
//!
//! # Design
//!
//! **JSON without the field `v` has format 1.** Older records lack it. A client drops the fields that it does not
//! know, so a field that is needed for safety requires a new format, which that client refuses.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{
    error::{Applied, Error, ErrorKind, Operation},
    failure::{Cause, Failure},
};

/// The type of the field `v`. Writes the current version, and reads no other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Format;

impl Format {
    /// The current version.
    pub const VERSION: u32 = 1;

    /// The version of JSON that could not be read, if a later format is the reason.
    pub fn later(json: &[u8]) -> Option<LaterFormat> {
        serde_json::from_slice(json).ok().filter(|later: &LaterFormat| later.v > Self::VERSION)
    }
}

/// A format that this version cannot read.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct LaterFormat {
    v: u32,
}

impl LaterFormat {
    const ADVICE: &str = "install a newer version of Fencepost";

    /// The refusal, for a store with failures of its own.
    pub fn failure<C: Cause>(self) -> Failure<C> {
        Failure::new(ErrorKind::Unsupported, Applied::No, self.message()).advise(Self::ADVICE)
    }

    pub(crate) fn error(self) -> Error {
        Error::new(ErrorKind::Unsupported, Operation::Claim, self.message()).not_applied().advise(Self::ADVICE)
    }

    fn message(self) -> String {
        format!("its record has format {}, but this program reads only format {}", self.v, Format::VERSION)
    }
}

impl Serialize for Format {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u32(Self::VERSION)
    }
}

impl<'de> Deserialize<'de> for Format {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        (u32::deserialize(from)? == Self::VERSION).then_some(Self).ok_or_else(|| de::Error::custom("another format"))
    }
}
