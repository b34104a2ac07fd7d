//! Checks that keys are in the same slot of a cluster.

use fencepost_core::key_slot::slot;

use super::super::{Outcome, Refusal};

/// Refuses keys in different slots.
pub(super) fn together(keys: &[impl AsRef<str>]) -> Outcome<()> {
    let mut pairs = keys.array_windows().map(|[one, next]| [one.as_ref(), next.as_ref()]);
    match pairs.find(|[one, other]| slot(one) != slot(other)) {
        Some(pair) => Err(Refusal::OtherSlot { keys: pair.map(str::to_owned) }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_the_same_tag_are_together() {
        assert!(together(&["{shop}:a", "{shop}:b"]).is_ok());
        assert!(matches!(together(&["a", "b"]), Err(Refusal::OtherSlot { .. })));
    }
}
