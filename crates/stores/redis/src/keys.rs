//! The names of keys and channels (C3): everything lies below `NAMESPACE:`, so that an ACL limited to
//! `~NAMESPACE:*` and `&NAMESPACE:*` covers it; the keys of one lock share one hash tag.

use fencepost_core::name::{LockName, Namespace};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// The characters that keys encode: those that would end a hash tag or a part of a key, wildcards of `SCAN` and ACLs,
/// and control characters. The percent sign makes the encoding reversible, so that two names never collide.
const ENCODED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'%')
    .add(b':')
    .add(b'{')
    .add(b'}')
    .add(b'*')
    .add(b'?')
    .add(b'[')
    .add(b']')
    .add(b'^')
    .add(b'\\')
    .add(b'"')
    .add(b'\'');

/// The keys of one namespace.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    prefix: String,
}

impl Keys {
    pub(crate) fn new(namespace: &Namespace) -> Self {
        Self { prefix: format!("{}:", encoded(namespace.as_str())) }
    }

    /// The key of a lock. It avoids `format!`, which would cost more than the rest of the command.
    pub(crate) fn lock(&self, name: &LockName) -> String {
        let mut key = String::with_capacity(self.prefix.len() + name.as_str().len() + 2);
        self.push_lock(&mut key, name);
        key
    }

    /// Appends the key of a lock.
    pub(crate) fn push_lock(&self, text: &mut String, name: &LockName) {
        text.push_str(&self.prefix);
        text.push('{');
        text.extend(utf8_percent_encode(name.as_str(), ENCODED));
        text.push('}');
    }

    /// The lock, its queue and its waiters: the keys of each script that knows the queue.
    pub(crate) fn all(&self, name: &LockName) -> [String; 3] {
        let lock = self.lock(name);
        let [queue, waiters] = [":queue", ":waiters"].map(|part| [&lock, part].concat());
        [lock, queue, waiters]
    }

    /// The keys of [`all`](Self::all) and that of the last fence, for a claim that wants a fence.
    pub(crate) fn all_with_fence(&self, name: &LockName) -> [String; 4] {
        let [lock, queue, waiters] = self.all(name);
        let fence = fence_of(&lock);
        [lock, queue, waiters, fence]
    }

    /// The lock and its last fence.
    pub(crate) fn lock_with_fence(&self, name: &LockName) -> [String; 2] {
        let lock = self.lock(name);
        let fence = fence_of(&lock);
        [lock, fence]
    }

    /// A cell and its watchers.
    pub(crate) fn cell(&self, name: &LockName) -> [String; 2] {
        let cell = format!("{}cell:{{{}}}", self.prefix, utf8_percent_encode(name.as_str(), ENCODED));
        let watchers = format!("{cell}:watchers");
        [cell, watchers]
    }

    /// A key that never exists, since the keys of locks have braces.
    pub(crate) fn probe(&self) -> String {
        format!("{}probe", self.prefix)
    }

    /// The name of the lock with this key; `None` for any other key.
    pub(crate) fn name(&self, key: &str) -> Option<LockName> {
        let inner = key.strip_prefix(&self.prefix)?.strip_prefix('{')?.strip_suffix('}')?;
        let name = LockName::kept(percent_decode_str(inner).decode_utf8().ok()?).ok()?;
        (self.lock(&name) == key).then_some(name)
    }

    /// A pattern for `SCAN` that matches the locks whose names begin with `start`.
    pub(crate) fn pattern(&self, start: &str) -> String {
        format!("{}{{{}*}}", self.prefix, encoded(start))
    }

    /// The pattern of an ACL for everything below the namespace.
    pub(crate) fn acl_pattern(&self) -> String {
        format!("{}*", self.prefix)
    }

    /// The channel for the messages to one client.
    pub(crate) fn channel(&self, client: &str) -> String {
        format!("{}wake:{client}", self.prefix)
    }
}

fn fence_of(lock: &str) -> String {
    [lock, ":fence"].concat()
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    fn keys(namespace: &str) -> Keys {
        Keys::new(&Namespace::new(namespace).unwrap())
    }

    #[test]
    fn c3_every_key_of_a_lock_has_one_hash_tag() {
        let name = LockName::new("a}b{c:d%7B 이").unwrap();
        let [lock, queue, waiters, fence] = keys("shop").all_with_fence(&name);
        assert_eq!(lock, "shop:{a%7Db%7Bc%3Ad%257B%20%EC%9D%B4}");
        for key in [&lock, &queue, &waiters, &fence] {
            assert_eq!(key.matches(['{', '}']).count(), 2, "{key}");
            assert!(key.starts_with("shop:"));
        }
        assert_eq!(keys("shop").name(&lock), Some(name));
        for foreign in [&queue, &waiters, &fence, "shop:{a:b}", "shop:x", "other:{a}", "shop:{}", "shop:{%zz}"] {
            assert_eq!(keys("shop").name(foreign), None, "{foreign}");
        }
    }

    /// All texts of up to `length` pieces. The pieces are those that could make one key look like another.
    fn texts(length: usize) -> Vec<String> {
        const PIECES: [&str; 7] = ["a", "{", "}", ":", "%", "7B", "queue"];
        let shorter = if length > 1 { texts(length - 1) } else { Vec::new() };
        let longer = shorter.iter().flat_map(|text| PIECES.map(|piece| format!("{text}{piece}")));
        PIECES.map(String::from).into_iter().chain(longer).collect()
    }

    #[test]
    fn c3_names_never_collide() {
        let mut owners = HashMap::new();
        for namespace in texts(2) {
            let keys = keys(&namespace);
            for name in texts(3).iter().map(|name| LockName::new(name).unwrap()) {
                for key in keys.all_with_fence(&name).into_iter().chain(keys.cell(&name)) {
                    let other = owners.insert(key.clone(), (namespace.clone(), name.clone()));
                    assert_eq!(other, None, "{name:?} in {namespace:?} also has the key {key}");
                }
            }
            assert_eq!(owners.get(&keys.channel("a")), None);
        }
    }

    proptest! {
        #[test]
        fn c3_a_key_gives_its_name_back(name in "\\PC{1,40}", namespace in "\\PC{1,10}") {
            let (Ok(name), Ok(namespace)) = (LockName::new(name), Namespace::new(namespace)) else { return Ok(()) };
            let keys = Keys::new(&namespace);
            prop_assert_eq!(keys.name(&keys.lock(&name)), Some(name));
        }
    }
}
