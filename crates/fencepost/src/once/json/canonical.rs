//! Gives each JSON value one text, however a language spaces it, orders its keys, or spells its numbers and escapes.
//!
//! Stores keep digests of this text, so it must never change. It is not RFC 8785, which rounds numbers to doubles, and
//! so would take two large ids for the same payload.

use std::{collections::BTreeMap, io::Write};

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    purpose::Purpose,
};
use serde::{Serialize, ser::Error as _};
use serde_json::value::RawValue;

use crate::once::Once;

/// No UTF-8 begins with this byte, so the number 1 and the string "1" are different payloads.
const NOT_TEXT: u8 = 0xff;

impl<P: Purpose> Once<P> {
    /// Like [`fingerprint`](Self::fingerprint), for a payload that is a value, such as a parsed request.
    ///
    /// Values with the same JSON are the same payload, whatever the order of their keys, and also in Python, Node, Java
    /// and over HTTP. A string counts as its bytes, and `null` as no payload. A `HashSet` has a random order, so it
    /// would be another payload at each retry; use a `BTreeSet`.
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
        _ => Ok(Some([vec![NOT_TEXT], canonical(&json)?].concat())),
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

fn canonical(json: &RawValue) -> serde_json::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(json.get().len());
    write_value(json.get(), &mut out)?;
    Ok(out)
}

/// The recursion is bounded, because `text` has passed [`encode`](super::encode).
fn write_value(text: &str, out: &mut Vec<u8>) -> serde_json::Result<()> {
    match text.bytes().next() {
        Some(b'{') => {
            out.push(b'{');
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            for (place, (key, value)) in members.into_iter().enumerate() {
                out.extend((place > 0).then_some(b','));
                serde_json::to_writer(&mut *out, &key)?;
                out.push(b':');
                write_value(value.get(), out)?;
            }
            out.push(b'}');
        }
        Some(b'[') => {
            out.push(b'[');
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            for (place, item) in items.into_iter().enumerate() {
                out.extend((place > 0).then_some(b','));
                write_value(item.get(), out)?;
            }
            out.push(b']');
        }
        Some(b'-' | b'0'..=b'9') => write_number(text, out)?,
        _ if text.contains('\\') => serde_json::to_writer(out, &serde_json::from_str::<String>(text)?)?,
        _ => out.extend_from_slice(text.as_bytes()), // it has only one spelling
    }
    Ok(())
}

/// Writes a number as its significant digits and a power of ten, so that `12.50` and `1.25E1` both become `125e-1`.
fn write_number(text: &str, out: &mut Vec<u8>) -> serde_json::Result<()> {
    let (sign, unsigned) = text.split_at(usize::from(text.starts_with('-')));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        out.push(b'0');
        return Ok(());
    }

    let trailing_zeros = digits.len() - digits.trim_end_matches('0').len();
    let exponent: i32 = exponent.parse().map_err(serde_json::Error::custom)?;
    let power = i64::from(exponent) + trailing_zeros as i64 - fraction.len() as i64;
    write!(out, "{sign}{significant}e{power}").map_err(serde_json::Error::io)
}
