//! Which slot a key belongs to, and which master has the slot.

pub(crate) use fencepost_core::key_slot::{SLOTS, slot};
use redis::{FromRedisValue, Value};

use crate::failure::{self, Failure};

/// A range of slots, its master, and its replicas, by their addresses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) first: u16,
    pub(super) last: u16,
    pub(super) nodes: Vec<(String, u16)>,
}

/// The host name of a node that announces none, in a cluster that prefers names.
pub(super) const NAMELESS: &str = "?";

/// Reads the reply to [`CLUSTER SLOTS`](https://redis.io/docs/latest/commands/cluster-slots/). A node without an
/// address in the reply is on the host that was `asked`.
pub(super) fn read(answer: Value, asked: &str) -> Result<Vec<Range>, Failure> {
    let ranges = Vec::<Vec<Value>>::from_redis_value(answer).map_err(|_| failure::unexpected_answer())?;
    ranges.into_iter().map(|parts| range(parts, asked).ok_or_else(failure::unexpected_answer)).collect()
}

/// The IP address of a node, from the metadata that follows its id.
fn ip(known: Option<Value>) -> Option<String> {
    let known = Vec::<String>::from_redis_value(known?).ok()?;
    known.as_chunks().0.iter().find(|[key, _]| key == "ip").map(|[_, ip]| ip.clone())
}

fn range(parts: Vec<Value>, asked: &str) -> Option<Range> {
    let mut parts = parts.into_iter();
    let mut number = || u16::from_redis_value(parts.next()?).ok();
    let first = number()?;
    let last = number()?;

    let node = |node: Value| {
        let mut node = Vec::<Value>::from_redis_value(node).ok()?.into_iter();
        let host = Option::<String>::from_redis_value(node.next()?).ok()?;
        let port = u16::from_redis_value(node.next()?).ok()?;
        let host = match host.as_deref() {
            None | Some("") => asked.to_owned(),
            Some(NAMELESS) => ip(node.nth(1))?, // behind its id
            Some(name) => name.to_owned(),
        };
        Some((host, port))
    };

    let nodes = parts.map(node).collect::<Option<Vec<_>>>()?;
    let known = usize::from(last) < SLOTS && first <= last && !nodes.is_empty();
    known.then_some(Range { first, last, nodes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slots_in_a_nodes_reply_are_read() {
        let text = |text: &str| Value::BulkString(text.into());
        let node = |host: Value, port| Value::Array(vec![host, Value::Int(port), text("id"), Value::Array(vec![])]);
        let range = |last, nodes: Vec<Value>| {
            Value::Array(vec![Value::Array([vec![Value::Int(0), Value::Int(last)], nodes].concat())])
        };
        let ranges = read(range(16383, vec![node(text("h"), 1), node(Value::Nil, 2)]), "asked").unwrap();
        let nodes = vec![("h".to_owned(), 1), ("asked".to_owned(), 2)];
        assert_eq!(ranges, [Range { first: 0, last: 16383, nodes }]);
        for bad in
            [range(16384, vec![node(text("h"), 1)]), range(5, vec![]), Value::Okay, Value::Array(vec![Value::Int(1)])]
        {
            assert!(read(bad, "asked").is_err());
        }
    }
}
