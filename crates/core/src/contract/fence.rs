//! The fencing token (F1).

pub mod clock;
pub mod counter;
pub mod pattern;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, de};

/// A fencing token, which is a number that rises with every grant of a lock.
///
/// It protects your data from a holder that has lost its lease without noticing, for example during a long pause. Get
/// it from your lease and send it with every write. The resource remembers the highest fence that it has seen, and
/// rejects any lower one in the same atomic step as the write.
///
/// A fence always fits a signed 64-bit column. With serde, it is serialized as a number, and can be deserialized from a
/// number or a string of digits.
///
/// # Examples
///
/// ```
/// # use fencepost_core::fence::Fence;
/// # let [older, newer] = [33, 34].map(|number| Fence::new(number).unwrap());
/// assert!(older < newer);
/// let for_a_bigint_column = i64::from(newer);
/// let for_an_http_header = newer.to_string();
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(into = "u64")]
pub struct Fence(u64);

impl Fence {
    /// The highest possible fence, 2^63 − 1.
    pub const MAX: u64 = i64::MAX as u64;

    /// Creates a fence from a number, or returns `None` if it is zero or above [`Fence::MAX`].
    pub fn new(number: u64) -> Option<Self> {
        (1..=Self::MAX).contains(&number).then_some(Self(number))
    }

    /// Returns the fence as a number, to send to the resource.
    pub fn get(self) -> u64 {
        self.0
    }
}

impl TryFrom<u64> for Fence {
    type Error = &'static str;

    /// Fails for a number that cannot be a fence, like [`Fence::new`].
    fn try_from(number: u64) -> Result<Self, Self::Error> {
        Self::new(number).ok_or("a fence must be a whole number from 1 to 2^63 - 1")
    }
}

impl From<Fence> for u64 {
    fn from(fence: Fence) -> Self {
        fence.get()
    }
}

impl From<Fence> for i64 {
    /// Converts the fence for a `BIGINT` column, which it always fits.
    fn from(fence: Fence) -> Self {
        fence.get().cast_signed()
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<'de> Deserialize<'de> for Fence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Binary formats need not say which type comes next.
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(NumberOrString)
        } else {
            deserializer.deserialize_u64(NumberOrString)
        }
    }
}

struct NumberOrString;

impl de::Visitor<'_> for NumberOrString {
    type Value = Fence;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number from 1 to 2^63 - 1, or a string of its digits")
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Fence, E> {
        Fence::try_from(number).map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Fence, E> {
        self.visit_u64(number.cast_unsigned()) // a negative number ends up above `Fence::MAX`, and is refused
    }

    fn visit_str<E: de::Error>(self, digits: &str) -> Result<Fence, E> {
        let number = digits.parse().map_err(|_| E::invalid_value(de::Unexpected::Other("other text"), &self))?;
        self.visit_u64(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f1_a_fence_keeps_its_number_in_each_form() {
        assert_eq!((u64::from(Fence(7)), i64::from(Fence(7)), &*Fence(7).to_string()), (7, 7, "7"));
        assert_eq!(Fence::deserialize(de::value::I64Deserializer::<de::value::Error>::new(7)), Ok(Fence(7)));
    }

    #[test]
    fn f1_no_other_number_is_read_as_a_fence() {
        assert_eq!(serde_json::from_str::<Fence>("7").unwrap(), Fence(7));
        assert_eq!(serde_json::to_string(&Fence(Fence::MAX)).unwrap(), Fence::MAX.to_string());
        assert_eq!(serde_json::from_str::<Fence>("\"7\"").unwrap(), Fence(7));
        for bad in ["0", "9223372036854775808", "-1", "\"0\"", "\"7.0\""] {
            assert!(
                serde_json::from_str::<Fence>(bad).unwrap_err().to_string().contains("from 1 to 2^63 - 1"),
                "{bad}"
            );
        }
    }
}
