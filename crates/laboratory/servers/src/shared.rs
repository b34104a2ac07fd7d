use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A value that is slow to make, so its concurrent users share it. It ends when the last user drops it.
#[derive(Debug)]
pub struct Shared<T>(Mutex<Weak<T>>);

impl<T> Shared<T> {
    /// Creates a slot without a value.
    #[expect(clippy::new_without_default, reason = "it stands in a static")]
    pub const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    /// Returns the value, and makes it if it has no user yet.
    pub fn get(&self, make: impl FnOnce() -> T) -> Arc<T> {
        let Ok(shared) = self.try_get(|| Ok::<_, std::convert::Infallible>(make()));
        shared
    }

    /// As [`Shared::get`], where making it can fail.
    pub fn try_get<E>(&self, make: impl FnOnce() -> Result<T, E>) -> Result<Arc<T>, E> {
        let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(there) = shared.upgrade() {
            return Ok(there);
        }
        let made = Arc::new(make()?);
        *shared = Arc::downgrade(&made);
        Ok(made)
    }
}
