//! Checks that keys are in the same slot of a cluster.

use fencepost_core::key_slot::slot;

use super::super::{Outcome, Refusal};

/// Refuses keys in different slots.
pub(super) fn together(keys: &[impl AsRef<str>]) -> Outcome<()> {
    let mut pairs = keys.windows(2).map(|pair| [pair[0].as_ref(), pair[1].as_ref()]);
    match pairs.find(|[one, other]| slot(one) != slot(other)) {
        Some(pair) => Err(Refusal::OtherSlot { keys: pair.map(str::to_owned) }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_the_specification() {
        // The first is the specification's own check value, the second the reply of CLUSTER KEYSLOT.
        assert_eq!(slot("123456789"), 12_739);
        assert_eq!(slot("foo"), 12_182);
        assert_eq!(slot("x{foo}bar"), 12_182);
        assert_ne!(slot("a{}foo"), 12_182);
        assert!(together(&["{shop}:a", "{shop}:b"]).is_ok());
        assert!(matches!(together(&["a", "b"]), Err(Refusal::OtherSlot { .. })));
    }
}
