//! Listings in pages, see [`Store::list`](crate::store::Store::list).
//!
//! # Design
//!
//! **A page ends at a name.** So another client can ask for the next page, and the pages of several servers can be
//! merged. In return, a store without an ordered index scans its names for each page. Rejected: each store's own
//! cursor, with which Redis returns locks twice and in no order.

use std::collections::BTreeMap;

use crate::{claim::LockState, name::LockName};

/// Selects which locks [`Store::list`](crate::store::Store::list) returns. The default is all of them in one page.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PageRequest {
    /// Only names that begin with this text are listed. It is matched literally, without wildcards.
    pub prefix: String,
    /// Only names that come after this one in byte order are listed.
    pub after: Option<LockName>,
    /// The maximum number of locks in the page, from 1 to `usize::MAX`.
    pub limit: usize,
}

/// One page of a listing, which has all the requested locks up to the name `next`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The locks that are held or awaited, sorted by name. Any page can be shorter than the limit or even empty, so use
    /// `next` to tell whether there are more.
    pub locks: Vec<LockState>,
    /// The last name that this page covers, or `None` on the last page. Pass it to [`PageRequest::after`] to continue.
    pub next: Option<LockName>,
}

impl Default for PageRequest {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl PageRequest {
    /// Requests the first page, with up to `limit` locks. A limit of 0 counts as 1.
    pub fn new(limit: usize) -> Self {
        Self { prefix: String::new(), after: None, limit: limit.max(1) }
    }

    /// Lists only names that begin with `prefix`.
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Lists only names after `name`.
    pub fn after(self, name: impl Into<Option<LockName>>) -> Self {
        Self { after: name.into(), ..self }
    }

    /// Returns whether `name` belongs on this page or a later one.
    pub fn matches(&self, name: &LockName) -> bool {
        name.as_str().starts_with(&self.prefix) && self.after.as_ref().is_none_or(|after| name > after)
    }

    /// Builds the requested page from `locks`, which can be in any order. They must be complete up to the name `end`,
    /// or entirely for `None`.
    pub fn page_of(&self, locks: impl IntoIterator<Item = LockState>, end: Option<LockName>) -> Page {
        let mut first = FirstNames::new(self);
        for lock in locks.into_iter().filter(|lock| end.as_ref().is_none_or(|end| lock.name <= *end)) {
            first.insert(lock.name.clone(), lock);
        }
        let (locks, next) = first.finish();
        Page { locks: locks.into_values().collect(), next: next.or(end) }
    }
}

/// Helps a store collect one page from an unordered scan, without keeping more than `limit + 1` names in memory.
#[derive(Debug)]
pub struct FirstNames<'a, T = ()> {
    request: &'a PageRequest,
    /// The lowest names so far. One more than the limit is kept, because it proves that another page follows.
    kept: BTreeMap<LockName, T>,
}

impl<'a, T> FirstNames<'a, T> {
    /// Begins a scan for `request`.
    pub fn new(request: &'a PageRequest) -> Self {
        Self { request, kept: BTreeMap::new() }
    }

    /// Returns whether `name` could still end up on the page. If not, the store need not read that lock.
    pub fn wants(&self, name: &LockName) -> bool {
        self.request.matches(name) && !(self.exceeds_limit() && self.kept.keys().next_back() < Some(name))
    }

    /// Returns the value of `name`, if it is among those kept so far.
    pub fn get_mut(&mut self, name: &LockName) -> Option<&mut T> {
        self.kept.get_mut(name)
    }

    /// Keeps `name` if it is among the first ones so far. A name that comes twice keeps its last value.
    pub fn insert(&mut self, name: LockName, value: T) {
        let had_no_room = self.exceeds_limit();
        if self.wants(&name) && self.kept.insert(name, value).is_none() && had_no_room {
            self.kept.pop_last();
        }
    }

    /// Returns the page's names with their values, and its [`next`](Page::next).
    pub fn finish(mut self) -> (BTreeMap<LockName, T>, Option<LockName>) {
        if !self.exceeds_limit() {
            return (self.kept, None);
        }
        self.kept.pop_last();
        let next = self.kept.keys().next_back().cloned();
        (self.kept, next)
    }

    fn exceeds_limit(&self) -> bool {
        self.kept.len() > self.request.limit.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(names: &[&str], end: Option<&str>) -> (String, Option<String>) {
        let name = |text: &str| LockName::new(text).unwrap();
        let locks = names.iter().map(|text| LockState { name: name(text), holders: Vec::new(), waiters: Vec::new() });
        let page = PageRequest::new(2).after(name("a")).page_of(locks, end.map(name));
        (page.locks.iter().map(|lock| lock.name.as_str()).collect(), page.next.map(|next| next.to_string()))
    }

    #[test]
    fn a_page_ends_at_its_limit_or_where_its_source_ends() {
        assert_eq!(page(&["f", "e", "c", "c", "a", "d", "b", "b"], None), ("bc".into(), Some("c".into())));
        assert_eq!(page(&["c", "b", "c"], None), ("bc".into(), None));
        assert_eq!(page(&["d", "b"], Some("c")), ("b".into(), Some("c".into())));
        assert_eq!(page(&["d", "c", "b"], Some("e")), ("bc".into(), Some("c".into())));
    }
}
