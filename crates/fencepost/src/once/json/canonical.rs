//! Gives each JSON value one text, however a language spaces it, orders its keys, or spells its numbers and escapes.
//!
//! Stores keep digests of this text, so it must never change. It is not RFC 8785, which rounds numbers to doubles, and
//! so would take two large ids for the same payload.

use std::collections::BTreeMap;

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    purpose::Purpose,
};
use serde::{Serialize, ser::Error as _};
use serde_json::{Value, value::RawValue};

use crate::once::Once;

/// No UTF-8 begins with this byte, so the number 1 and the string "1" are different payloads.
const NOT_TEXT: u8 = 0xff;

impl<P: Purpose> Once<P> {
    /// Like [`fingerprint`](Self::fingerprint), for a payload that is a value, such as a parsed request.
    ///
    /// Values with the same JSON are the same payload, whatever the order of their keys, and also in Python, Node, Java
    /// and over HTTP. A string counts as its bytes, and `null` as no payload.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the value cannot be written as JSON.
    pub fn fingerprint_json<T: Serialize + ?Sized>(self, payload: &T) -> Result<Self, Error> {
        Ok(payload_bytes(payload)?.into_iter().fold(self, Self::fingerprint))
    }
}

/// Returns the bytes that stand for a payload in every language, or `None` for `null`.
///
/// # Errors
/// Fails if the value cannot be written as JSON.
#[doc(hidden)]
pub fn payload_bytes<T: Serialize + ?Sized>(payload: &T) -> Result<Option<Vec<u8>>, Error> {
    let bytes = super::encode(payload).and_then(|json| match json.get() {
        "null" => Ok(None),
        text if text.starts_with('"') => Ok(Some(serde_json::from_str::<String>(text)?.into_bytes())),
        _ => Ok(Some([&[NOT_TEXT], canonical(&json)?.as_bytes()].concat())),
    });
    bytes.map_err(|source| {
        let message = "the payload cannot be written as JSON";
        Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied().caused_by(source)
    })
}

/// Whether `kept` is what a client has stored for `result`.
pub(in crate::once) fn is_same(kept: &RawValue, result: &RawValue) -> bool {
    let text_of = |json| super::encode(json).and_then(|json| canonical(&json));
    matches!((text_of(kept), text_of(result)), (Ok(kept), Ok(result)) if kept == result)
}

/// The recursion is bounded, because `json` has passed [`encode`](super::encode).
fn canonical(json: &RawValue) -> serde_json::Result<String> {
    let text = json.get();
    Ok(match text.bytes().next() {
        Some(b'{') => {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            let member = |(key, value)| Ok(format!("{}:{}", Value::String(key), canonical(value)?));
            format!("{{{}}}", members.into_iter().map(member).collect::<serde_json::Result<Vec<_>>>()?.join(","))
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            format!("[{}]", items.into_iter().map(canonical).collect::<serde_json::Result<Vec<_>>>()?.join(","))
        }
        Some(b'-' | b'0'..=b'9') => number(text)?,
        _ => serde_json::from_str::<Value>(text)?.to_string(),
    })
}

/// Writes a number as its significant digits and a power of ten, so that `12.50` and `1.25E1` both become `125e-1`.
fn number(text: &str) -> serde_json::Result<String> {
    let (sign, unsigned) = text.split_at(usize::from(text.starts_with('-')));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return Ok("0".to_owned());
    }

    let trailing_zeros = digits.len() - digits.trim_end_matches('0').len();
    let exponent: i32 = exponent.parse().map_err(serde_json::Error::custom)?;
    Ok(format!("{sign}{significant}e{}", i64::from(exponent) + trailing_zeros as i64 - fraction.len() as i64))
}
