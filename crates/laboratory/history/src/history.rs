//! A history in memory, with names as numbers.

use indexmap::IndexSet;

use crate::event::Event;

/// A name of a [`History`]: of a client, a lock, a grant, a resource or a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(pub(crate) u32);

impl Name {
    /// Its index in the table of all names.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// An event with its line number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// What happened.
    pub event: Event<Name>,
    /// The line, counted from 1.
    pub line: u32,
}

/// Events in the order of their times.
#[derive(Clone, Debug, Default)]
pub struct History {
    names: IndexSet<Box<str>>,
    events: Vec<Recorded>,
    pub(crate) unknown_fields: Vec<(u32, String)>,
    pub(crate) has_later_version: bool,
}

impl History {
    /// A history of these events. Their positions count as lines.
    pub fn of(events: impl IntoIterator<Item = Event>) -> Self {
        let mut history = Self::default();
        for (index, event) in events.into_iter().enumerate() {
            history.push(event, u32::try_from(index + 1).unwrap_or(u32::MAX));
        }
        history.sort();
        history
    }

    pub(crate) fn push(&mut self, event: Event<impl AsRef<str> + Into<String>>, line: u32) {
        let event = event.map(|name| self.intern(name));
        self.events.push(Recorded { event, line });
    }

    /// Sorts the events by time, since processes can write their lines late. Events with equal times keep the order of
    /// their lines.
    pub(crate) fn sort(&mut self) {
        self.events.sort_by_key(|recorded| recorded.event.at);
    }

    /// The events, earliest first.
    pub fn events(&self) -> &[Recorded] {
        &self.events
    }

    /// The first few fields that the format does not have, each with its first line. One may be a misspelt field.
    pub fn unknown_fields(&self) -> &[(u32, String)] {
        &self.unknown_fields
    }

    /// Whether the file names a later version of the format, in which the events may mean something else.
    pub fn has_later_version(&self) -> bool {
        self.has_later_version
    }

    /// The text of a name.
    pub fn text(&self, name: Name) -> &str {
        self.names.get_index(name.index()).map_or("", |text| text)
    }

    /// How many names there are.
    pub fn names(&self) -> usize {
        self.names.len()
    }

    /// The number of this name, if it occurs in the history.
    pub fn name(&self, text: &str) -> Option<Name> {
        self.names.get_index_of(text).map(numbered)
    }

    fn intern(&mut self, text: impl AsRef<str> + Into<String>) -> Name {
        let known = self.name(text.as_ref());
        known.unwrap_or_else(|| numbered(self.names.insert_full(text.into().into_boxed_str()).0))
    }
}

fn numbered(index: usize) -> Name {
    // A history with four billion different names would not fit into memory.
    Name(u32::try_from(index).expect("fewer names than fit 32 bits"))
}
