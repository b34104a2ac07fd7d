//! Walks through a value to find what `serde_json` would write as something else, without reporting an error. It is a
//! serializer that writes nothing, because in the finished text, `NaN`, `None` and `Some(())` are all just `null`.

use serde::{
    Serialize, Serializer,
    ser::{self, Error as _},
};
use serde_json::Error;

/// `serde_json` reads no more levels than these. It writes any number, so a cycle would overflow the stack.
const MAX_DEPTH: usize = 128;

/// Returns how many `Some`s in `value` are written as `null`. Fails for a number that is not finite, and for a value
/// that is nested too deeply.
pub(super) fn count_hidden_somes<T: Serialize + ?Sized>(value: &T) -> Result<usize, Error> {
    let mut walk = Walk::default();
    value.serialize(&mut walk)?;
    Ok(walk.hidden_somes)
}

#[derive(Default)]
struct Walk {
    depth: usize,
    hidden_somes: usize,
}

#[derive(PartialEq)]
enum Written {
    Null,
    Other,
}

impl Walk {
    fn visit_child<T: Serialize + ?Sized>(&mut self, child: &T) -> Result<(), Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom("it is nested too deeply"));
        }
        self.depth += 1;
        child.serialize(&mut *self)?;
        self.depth -= 1;
        Ok(())
    }
}

macro_rules! leaves {
    ($written:ident: $($method:ident($($argument:ty),*))*) => {
        $(fn $method(self $(, _: $argument)*) -> Result<Written, Error> { Ok(Written::$written) })*
    };
}

macro_rules! parents {
    ($($kind:ident = $method:ident($($argument:ty),*))*) => {$(
        type $kind = Self;
        fn $method(self $(, _: $argument)*) -> Result<Self, Error> { Ok(self) }
    )*};
}

impl Serializer for &mut Walk {
    type Ok = Written;
    type Error = Error;

    leaves! { Null: serialize_none() serialize_unit() serialize_unit_struct(&str) }
    leaves! { Other:
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_unit_variant(&str, u32, &str)
    }
    parents! {
        SerializeSeq = serialize_seq(Option<usize>)
        SerializeTuple = serialize_tuple(usize)
        SerializeTupleStruct = serialize_tuple_struct(&str, usize)
        SerializeTupleVariant = serialize_tuple_variant(&str, u32, &str, usize)
        SerializeMap = serialize_map(Option<usize>)
        SerializeStruct = serialize_struct(&str, usize)
        SerializeStructVariant = serialize_struct_variant(&str, u32, &str, usize)
    }

    fn serialize_f32(self, number: f32) -> Result<Written, Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<Written, Error> {
        if number.is_finite() { Ok(Written::Other) } else { Err(Error::custom(format!("JSON has no {number}"))) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, inner: &T) -> Result<Written, Error> {
        let written = inner.serialize(&mut *self)?;
        self.hidden_somes += usize::from(written == Written::Null);
        Ok(written)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, inner: &T) -> Result<Written, Error> {
        inner.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: &str, _: u32, _: &str, inner: &T) -> Result<Written, Error>
    where
        T: Serialize + ?Sized,
    {
        self.visit_child(inner).map(|()| Written::Other)
    }
}

macro_rules! children {
    ($($kind:ident: $($method:ident($($key:ty)?))+;)*) => {$(
        impl ser::$kind for &mut Walk {
            type Ok = Written;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? child: &T) -> Result<(), Error> {
                self.visit_child(child)
            })+

            fn end(self) -> Result<Written, Error> {
                Ok(Written::Other)
            }
        }
    )*};
}

children! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(&str);
    SerializeStructVariant: serialize_field(&str);
}
