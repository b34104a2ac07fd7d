//! The random value that identifies a grant (O1).

use std::{
    cell::RefCell,
    collections::HashMap,
    fmt,
    hash::{BuildHasherDefault, Hasher},
    str::FromStr,
};

use fastrand::Rng;

use crate::{
    error::{Error, ErrorKind, Operation},
    presence::Presence,
};

/// Bytes in an owner token.
pub const OWNER_BYTES: usize = 20;

/// The random token that identifies one lease to the store, so that only its holder can renew or release it.
///
/// The client draws its 20 bytes from the system's random generator before it sends a claim, and never reuses it.
/// Anyone who knows the token can renew or release the lease, so keep it out of your logs. `Debug` prints only its
/// first four bytes, whereas `Display` prints all 40 hexadecimal digits, which you can parse back with `FromStr`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Owner([u8; OWNER_BYTES]);

impl Owner {
    /// Generates a new owner token.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Misconfigured`] if the operating system has no random numbers.
    pub fn random() -> Result<Self, Error> {
        let mut bytes = [0; OWNER_BYTES];
        if PREDICTABLE.with_borrow_mut(|rng| rng.as_mut().map(|rng| rng.fill(&mut bytes))).is_some() {
            return Ok(Self(bytes));
        }
        getrandom::fill(&mut bytes).map_err(|source| {
            Error::new(ErrorKind::Misconfigured, Operation::Claim, "the system's random generator failed")
                .not_applied()
                .caused_by(source)
        })?;
        Ok(Self(bytes))
    }

    /// Returns the token's bytes.
    pub fn as_bytes(&self) -> &[u8; OWNER_BYTES] {
        &self.0
    }

    /// Rebuilds a token from its bytes, for example from a store's record.
    pub fn from_bytes(bytes: [u8; OWNER_BYTES]) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // This is part of every request, so it must not allocate.
        let mut digits = [0; 2 * OWNER_BYTES];
        hex::encode_to_slice(self.0, &mut digits).expect("there are two digits for each byte");
        f.write_str(std::str::from_utf8(&digits).expect("digits are ASCII"))
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}…", hex::encode(&self.0[..4]))
    }
}

impl FromStr for Owner {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut bytes = [0; OWNER_BYTES];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| {
            let message = "an owner token must have 40 hexadecimal digits; use the one that you got with the lock";
            Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied()
        })?;
        Ok(Self(bytes))
    }
}

thread_local! {
    static PREDICTABLE: RefCell<Option<Rng>> = const { RefCell::new(None) };
}

/// For the simulator only: during `run`, this thread draws owner tokens from `seed`, so anybody can guess them.
#[doc(hidden)]
pub fn with_predictable_owners<T>(seed: u64, run: impl FnOnce() -> T) -> T {
    PREDICTABLE.set(Some(Rng::with_seed(seed)));
    let _until_the_end = Presence::until(|| PREDICTABLE.set(None));
    run()
}

/// A map by the owner tokens that this process has drawn.
pub type OwnerMap<V> = HashMap<Owner, V, BuildHasherDefault<OwnerHasher>>;

/// Hashes owner tokens. They are random, so they need no protection against keys that are chosen to collide.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnerHasher(u64);

impl Hasher for OwnerHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for word in bytes.as_chunks().0 {
            self.0 = self.0.rotate_left(32) ^ u64::from(u32::from_le_bytes(*word));
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o1_a_seed_decides_no_owner_token_outside_its_simulation() {
        let draw = || Owner::random().unwrap();
        let run = || {
            fastrand::seed(1);
            let (inside, beside) = with_predictable_owners(1, || (draw(), std::thread::spawn(draw).join().unwrap()));
            (inside, beside, draw())
        };
        let [first, second] = [run(), run()];
        assert_eq!(first.0, second.0);
        assert_ne!(first.1, second.1);
        assert_ne!(first.2, second.2);
    }

    #[test]
    fn o1_owner_tokens_are_unique_and_read_back() {
        let a = Owner::random().unwrap();
        let b = Owner::random().unwrap();
        assert_ne!(a, b);
        assert_eq!(a.to_string().parse::<Owner>().unwrap(), a);
        assert!(!format!("{a:?}").contains(&a.to_string()));
        for bad in ["", "zz", &"+f".repeat(20), &"g".repeat(40), &"é".repeat(20)] {
            assert_eq!(bad.parse::<Owner>().unwrap_err().kind(), ErrorKind::InvalidInput);
        }
    }
}
