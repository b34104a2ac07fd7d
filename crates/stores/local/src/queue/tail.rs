//! Finds the end of a queue at a cost that does not grow with its length.
//!
//! # Design
//!
//! **A long queue has a note with its last number.** The note can be behind, since older clients do not write it and
//! writers race. So a client also tries the numbers after it, and lists the queue if the note is implausible. Only a
//! gap of [`MAX_GAP`] departed waiters behind an outdated note lets a newcomer pass others. Rejected: a counter under a
//! lock, which a paused client would keep; a binary search, which any gap misleads.

use std::path::Path;

use rustix::fs::Mode;
use serde::{Deserialize, Serialize};

use super::numbering::{NOTE, SHORT, numbers, sample, ticket_path};
use crate::{failure::Failure, files};

/// Each note has this length, so that one write replaces it.
const NOTE_BYTES: usize = 128;
/// After this many unused numbers, the queue has ended.
const MAX_GAP: u64 = 64;

/// The end of a queue.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Tail {
    /// The highest number, or zero.
    pub(super) last: u64,
    /// The number of tickets. In a long queue, it includes those that have left since the last listing.
    pub(super) length: u64,
    /// The length at the last listing.
    listed: u64,
}

impl Tail {
    pub(super) fn find(queue: &Path) -> Result<Self, Failure> {
        let sample = sample(queue)?;
        let seen = Self::of(&sample);
        if sample.len() <= SHORT {
            return Ok(seen);
        }
        match Self::follow_note(queue)? {
            // A new listing corrects the length after it has grown by an eighth. The amortised cost is constant.
            Some(tail) if tail.last >= seen.last && tail.length.abs_diff(tail.listed) <= tail.listed / 8 => Ok(tail),
            _ => Ok(Self::of(&numbers(queue)?)),
        }
    }

    /// Counts one more ticket.
    pub(super) fn push(&mut self, number: u64) {
        self.last = number;
        self.length = self.length.saturating_add(1);
    }

    /// Writes the note if the queue is long. A failure only leaves the next waiter more to do.
    pub(super) fn write_note(&self, queue: &Path, mode: Mode) {
        if self.length > SHORT as u64
            && let Ok(json) = serde_json::to_string(self)
            && let Ok(file) = files::open_or_make(&queue.join(NOTE), mode)
        {
            let _ = files::write_all(&file, format!("{json:NOTE_BYTES$}").as_bytes(), 0);
        }
    }

    fn of(sorted: &[u64]) -> Self {
        // No client uses `u64::MAX`, so such a file is not a ticket.
        let ours = &sorted[..sorted.partition_point(|number| *number < u64::MAX)];
        let length = ours.len() as u64;
        Self { last: ours.last().copied().unwrap_or(0), length, listed: length }
    }

    fn follow_note(queue: &Path) -> Result<Option<Self>, Failure> {
        let exists = |number| files::inode_at(&ticket_path(queue, number)).map(|inode| inode.is_some());
        let Some(mut tail) = Self::read_note(queue) else { return Ok(None) };
        if !exists(tail.last)? {
            return Ok(None);
        }
        for number in tail.last.saturating_add(1)..u64::MAX {
            if number - tail.last > MAX_GAP {
                break;
            }
            if exists(number)? {
                tail.push(number);
            }
        }
        Ok(Some(tail))
    }

    fn read_note(queue: &Path) -> Option<Self> {
        let file = files::open_to_read(&queue.join(NOTE)).ok()??;
        let mut json = [0; NOTE_BYTES];
        files::read_full(&file, &mut json).ok()?;
        serde_json::from_slice(&json).ok()
    }
}
