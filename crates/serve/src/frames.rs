//! The format of the [multiplexed connection](crate::multiplex). It is internal, since each client ships with its
//! program.
//!
//! | frame | bytes |
//! |---|---|
//! | request | `ID METHOD TARGET LENGTH\n`, and a body of that many bytes |
//! | cancellation of a request | `ID CANCEL\n` |
//! | reply | `ID STATUS LENGTH\n`, and the body |
//!
//! Methods, targets, statuses and bodies are those of HTTP. The client chooses the id, which is a number.

use std::{collections::VecDeque, io::Write};

use axum::body::Bytes;
use http::StatusCode;

use crate::input::MAX_BATCH_BODY;

/// The longest first line of a frame. A name in percent-encoding has up to 1,536 bytes.
const MAX_HEAD: usize = 8 * 1024;
/// Other replies enter the buffer only while it has fewer bytes than this, so little is ahead of a renewal's reply.
const BUFFERED: usize = 64 * 1024;

/// What a client sends.
#[derive(Debug)]
pub(crate) enum Frame<'a> {
    Request(Request<'a>),
    Cancel(u64),
}

#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) id: u64,
    pub(crate) method: &'a str,
    pub(crate) target: &'a str,
    pub(crate) body: &'a [u8],
}

/// The client has broken the format, so nobody knows where its next frame begins.
#[derive(Debug)]
pub(crate) struct Malformed;

/// Whether a connection that begins with this byte carries frames. A method of HTTP never begins with a digit.
pub(crate) fn can_begin_with(byte: u8) -> bool {
    byte.is_ascii_digit()
}

/// Takes the first frame off `input`. Returns `None` if it has not arrived whole yet.
pub(crate) fn take<'a>(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, Malformed> {
    let bytes = *input;
    let Some(end) = bytes.iter().take(MAX_HEAD).position(|byte| *byte == b'\n') else {
        return if bytes.len() < MAX_HEAD { Ok(None) } else { Err(Malformed) };
    };
    let rest = &bytes[end + 1..];
    let mut fields = str::from_utf8(&bytes[..end]).map_err(|_| Malformed)?.split(' ');
    let id = fields.next().and_then(|id| id.parse().ok()).ok_or(Malformed)?;

    match [fields.next(), fields.next(), fields.next(), fields.next()] {
        [Some("CANCEL"), None, None, None] => {
            *input = rest;
            Ok(Some(Frame::Cancel(id)))
        }
        [Some(method), Some(target), Some(length), None] => {
            let length = length.parse().ok().filter(|length| *length <= MAX_BATCH_BODY).ok_or(Malformed)?;
            let Some((body, rest)) = rest.split_at_checked(length) else { return Ok(None) };
            *input = rest;
            Ok(Some(Frame::Request(Request { id, method, target, body })))
        }
        _ => Err(Malformed),
    }
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) id: u64,
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    /// Whether it overtakes the replies that are waiting.
    pub(crate) is_urgent: bool,
}

/// The replies that the client has not got yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: VecDeque<Reply>,
    buffer: VecDeque<u8>,
}

impl Outbox {
    pub(crate) fn push(&mut self, reply: Reply) {
        if reply.is_urgent { self.waiting.push_front(reply) } else { self.waiting.push_back(reply) }
    }

    /// The number of replies that are waiting for room in the buffer.
    pub(crate) fn backlog(&self) -> usize {
        self.waiting.len()
    }

    /// The bytes to write next. They are empty only if everything is written.
    pub(crate) fn unwritten(&mut self) -> &[u8] {
        while self.buffer.len() < BUFFERED
            && let Some(Reply { id, status, body, .. }) = self.waiting.pop_front()
        {
            // Writing to memory cannot fail.
            let _ = writeln!(self.buffer, "{id} {} {}", status.as_str(), body.len());
            self.buffer.extend(&*body);
        }
        self.buffer.make_contiguous()
    }

    pub(crate) fn note_written(&mut self, count: usize) {
        self.buffer.drain(..count);
    }
}
