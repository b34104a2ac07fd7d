//! Which records a request has to pass, and how it passes each of them.
//!
//! # Design
//!
//! **A path with escapes has two records:** that of the decoded path, which all its spellings share, and that of the
//! spelling itself, in which 0.1.9 has stored its fences. Rejected: renaming the old records, since they don't say
//! whether they belong to a path or to a name from `resource`.
//!
//! **Paths that are not UTF-8 can share their first record, so it does not reject them by itself.** Its name has U+FFFD
//! for each invalid sequence, as in 0.2.0, so `/caf%E9` and `/caf%E8` both lock and advance it. If it has a newer fence,
//! the records of the spellings tell whose that is, at the cost of listing the directory. Rejected: a first record with
//! an exact name, which would lack the stored fences, and which a process of 0.2.0 would neither lock nor read.

use std::{fs, io, path::Path};

use fencepost_core::fence::Fence;
use percent_encoding::percent_decode_str;

use crate::{
    fenced::{Refused, record::Record},
    file_lock,
};

const EXTENSION: &str = ".fence";

#[derive(Clone, Debug)]
pub(super) struct RecordName {
    name: String,
    /// The path of the request, if other paths can have this record too.
    ambiguous_path: Option<Segments>,
}

/// The decoded parts of a path between its slashes, which are the same for all its spellings.
type Segments = Vec<Vec<u8>>;

/// Returns the record of the decoded path, followed by that of the request's own spelling if that differs.
///
/// An escaped `/` or `%` stays escaped. Decoding twice therefore changes nothing, so no request's second record is
/// another's first, and two requests cannot wait for each other.
pub(super) fn of_path(spelled: &str) -> Vec<RecordName> {
    let path = segments(spelled);
    let as_text = |segment: &Vec<u8>| String::from_utf8_lossy(segment).replace('%', "%25").replace('/', "%2F");
    let name = path.iter().map(as_text).collect::<Vec<_>>().join("/");
    let is_utf8 = path.iter().all(|segment| str::from_utf8(segment).is_ok());

    let own_spelling = (name != spelled).then(|| RecordName::new(spelled.to_owned()));
    let decoded = RecordName { name, ambiguous_path: (!is_utf8).then_some(path) };
    [decoded].into_iter().chain(own_spelling).collect()
}

impl RecordName {
    pub(super) fn new(name: String) -> Self {
        Self { name, ambiguous_path: None }
    }

    /// Fails if the name is empty or too long.
    pub(super) fn file_stem(&self) -> io::Result<String> {
        file_lock::file_name(&self.name)
    }

    /// Locks the record and advances it to this fence, or returns `None` if it is locked. Blocks until the disk has
    /// synced.
    pub(super) fn lock_and_advance(
        &self,
        directory: &Path,
        fence: Fence,
    ) -> Result<Option<Record>, Refused<io::Error>> {
        let file = directory.join(self.file_stem()? + EXTENSION);
        let Some(mut record) = Record::lock_if_free(&file)? else { return Ok(None) };
        match (record.advance(fence), &self.ambiguous_path) {
            (Err(Refused::Stale { seen: of_any_path }), Some(path)) => match newest_of_spellings(directory, path)? {
                Some(seen) if seen > fence => return Err(Refused::Stale { seen }),
                // The newer fence now stands for this one too, so it has to be on the disk.
                _ => record.advance(of_any_path)?,
            },
            (advanced, _) => advanced?,
        }
        Ok(Some(record))
    }
}

/// The newest fence that any spelling of the path has seen. The caller must have locked the record that they share.
fn newest_of_spellings(directory: &Path, path: &Segments) -> io::Result<Option<Fence>> {
    let mut newest = None;
    for entry in fs::read_dir(directory)? {
        let file = entry?.file_name();
        let Some(stem) = file.to_str().and_then(|name| name.strip_suffix(EXTENSION)) else { continue };
        if segments(&percent_decode_str(stem).decode_utf8_lossy()) == *path {
            newest = newest.max(Record::lock(&directory.join(&file))?.seen());
        }
    }
    Ok(newest)
}

fn segments(spelled: &str) -> Segments {
    spelled.split('/').map(|segment| percent_decode_str(segment).collect()).collect()
}
