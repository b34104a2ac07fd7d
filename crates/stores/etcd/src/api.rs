//! etcd's API: short functions that build requests, and the gRPC calls. `messages` defines the requests and replies.

mod encoded;
mod messages;

use std::time::Duration;

use fencepost_core::task;
use futures_util::{
    Stream, StreamExt,
    stream::{iter, pending},
};
use prost::{Message, bytes::Bytes};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};
use tonic_prost::ProstCodec;

use crate::api::encoded::Encoded;
pub(crate) use crate::api::messages::*;

/// The size limit of an answer. A listing of all locks can be long.
const MAX_ANSWER: usize = 64 * 1024 * 1024;

/// The gRPC method for watches, which streams both requests and replies.
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The limit for the operations in one transaction, as etcd has it by default (`--max-txn-ops`). It also applies to the
/// conditions, which count separately.
pub(crate) const MAX_TXN_OPS: usize = 128;

/// All keys that begin with `prefix`.
pub(crate) fn below(prefix: &[u8]) -> RangeRequest {
    RangeRequest { key: prefix.to_vec(), range_end: end_of(prefix), ..Default::default() }
}

/// The end of the range of keys that begin with `prefix`: the first key after them.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![0] // for etcd, the end of all keys
}

/// One key.
pub(crate) fn exactly(key: &[u8]) -> RangeRequest {
    RangeRequest { key: key.to_vec(), ..Default::default() }
}

impl RangeRequest {
    /// All keys, in the order of their creation.
    pub(crate) fn oldest_first(self) -> Self {
        self.oldest(0) // etcd reads 0 as no limit
    }

    pub(crate) fn oldest(mut self, limit: i64) -> Self {
        (self.sort_order, self.sort_target, self.limit) = (ASCENDING, BY_CREATION, limit);
        self
    }

    pub(crate) fn youngest(mut self, limit: i64) -> Self {
        (self.sort_order, self.sort_target, self.limit) = (DESCENDING, BY_CREATION, limit);
        self
    }

    /// Only keys that were created before this revision.
    pub(crate) fn before(mut self, created: i64) -> Self {
        self.max_create_revision = created - 1;
        self
    }

    pub(crate) fn limited(mut self, limit: i64) -> Self {
        self.limit = limit;
        self
    }

    pub(crate) fn count_only(mut self) -> Self {
        self.count_only = true;
        self
    }

    /// Leaves out the values. From etcd 3.7 on, the leases are missing too, so never use this for a key whose lease you
    /// compare (<https://github.com/etcd-io/etcd/pull/21791>).
    pub(crate) fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    pub(crate) fn op(self) -> RequestOp {
        RequestOp { range: Some(self), ..Default::default() }
    }
}

/// A transaction without a condition.
pub(crate) fn txn(success: Vec<RequestOp>) -> TxnRequest {
    txn_if(Vec::new(), success)
}

/// Like [`txn`], for operations that are transactions themselves. etcd 3.4 checks neither permissions nor its quota for
/// an inner transaction. So the outer one writes the same keys in the branch that never runs.
pub(crate) fn checked_txn(success: Vec<RequestOp>) -> TxnRequest {
    let inner = success.iter().flat_map(|operation| &operation.txn).flat_map(|txn| &txn.success);
    let failure = inner.flat_map(|operation| &operation.put).map(|inner| put(&inner.key, b"", 0)).collect();
    TxnRequest { compare: Vec::new(), success, failure }
}

/// A transaction that does nothing unless all the conditions are met.
pub(crate) fn txn_if(compare: Vec<Compare>, success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare, success, failure: Vec::new() }
}

pub(crate) fn put(key: &[u8], value: &[u8], lease: i64) -> RequestOp {
    let put = PutRequest { key: key.to_vec(), value: value.to_vec(), lease, ..Default::default() };
    RequestOp { put: Some(put), ..Default::default() }
}

pub(crate) fn delete(key: &[u8]) -> RequestOp {
    RequestOp { delete_range: Some(DeleteRangeRequest { key: key.to_vec() }), ..Default::default() }
}

/// Writes a key, and leaves its lease as it is.
pub(crate) fn put_again(key: &[u8], value: &[u8]) -> RequestOp {
    let put = PutRequest { key: key.to_vec(), value: value.to_vec(), ignore_lease: true, ..Default::default() };
    RequestOp { put: Some(put), ..Default::default() }
}

/// Moves a key to another lease, and leaves its value as it is.
pub(crate) fn move_to(key: &[u8], lease: i64) -> RequestOp {
    let put = PutRequest { key: key.to_vec(), lease, ignore_value: true, ..Default::default() };
    RequestOp { put: Some(put), ..Default::default() }
}

/// A transaction inside another.
pub(crate) fn inner(txn: TxnRequest) -> RequestOp {
    RequestOp { txn: Some(txn), ..Default::default() }
}

/// A condition: this revision created the key. With 0, there is no such key.
pub(crate) fn created_by(key: &[u8], revision: i64) -> Compare {
    let target = CREATE_REVISION;
    let create_revision = Some(revision);
    Compare { result: EQUAL, target, key: key.to_vec(), create_revision, ..Default::default() }
}

/// A condition: this revision was the last to change the key. With 0, there is no such key.
pub(crate) fn changed_by(key: &[u8], revision: i64) -> Compare {
    let target = MOD_REVISION;
    let mod_revision = Some(revision);
    Compare { result: EQUAL, target, key: key.to_vec(), mod_revision, ..Default::default() }
}

/// A condition: no key begins with `prefix`.
pub(crate) fn none_below(prefix: &[u8]) -> Compare {
    Compare { range_end: end_of(prefix), ..created_by(prefix, 0) }
}

/// A condition: there is no key in the range.
pub(crate) fn none_in(range: &RangeRequest) -> Compare {
    Compare { range_end: range.range_end.clone(), ..created_by(&range.key, 0) }
}

/// A condition: since this revision, no key that begins with `prefix` was created or written.
pub(crate) fn unchanged_below(prefix: &[u8], since: i64) -> Compare {
    Compare { result: LESS, range_end: end_of(prefix), ..changed_by(prefix, since + 1) }
}

/// The revision of an answer.
pub(crate) fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

impl TxnResponse {
    /// The answers to the reads of a transaction, in order.
    pub(crate) fn ranges(self) -> impl Iterator<Item = RangeResponse> {
        self.responses.into_iter().filter_map(|op| op.range)
    }

    /// The first key of each read, in order.
    pub(crate) fn firsts(self) -> impl Iterator<Item = Option<KeyValue>> {
        self.ranges().map(|read| read.kvs.into_iter().next())
    }

    /// The first key of the last read.
    pub(crate) fn last_read(&self) -> Option<&KeyValue> {
        self.responses.last()?.range.as_ref()?.kvs.first()
    }

    /// How many keys a transaction deleted.
    pub(crate) fn deleted(&self) -> i64 {
        self.responses.iter().filter_map(|op| op.delete_range).map(|range| range.deleted).sum()
    }
}

/// Calls a method that has one answer.
pub(crate) async fn call(
    channel: Channel,
    method: &'static str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status> {
    ready(channel).await?.unary(request, PathAndQuery::from_static(method), Encoded).await
}

/// Calls a method whose requests and answers are on streams.
pub(crate) async fn stream<Q, A>(
    channel: Channel,
    method: &'static str,
    requests: Request<impl Stream<Item = Q> + Send + 'static>,
) -> Result<Streaming<A>, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let mut grpc = ready(channel).await?;
    let answers = grpc.streaming(requests, PathAndQuery::from_static(method), ProstCodec::default()).await?;
    Ok(answers.into_inner())
}

/// Calls a streaming method with a single request.
pub(crate) async fn subscribe<Q, A>(
    channel: Channel,
    method: &'static str,
    request: Request<Q>,
) -> Result<Subscription<A>, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let (open, closed) = oneshot::channel();
    let requests = request.map(|request| iter([request]).chain(pending().take_until(closed)));
    Ok(Subscription { answers: stream(channel, method, requests).await?, open })
}

/// The stream of replies to one request.
pub(crate) struct Subscription<A> {
    answers: Streaming<A>,
    /// Keeps the stream of requests open, because `etcd grpc-proxy` stops replying once it has ended. While it is open,
    /// client and server keep the call, even if nobody reads the replies.
    open: oneshot::Sender<()>,
}

impl<A: Send + 'static> Subscription<A> {
    pub(crate) async fn next(&mut self) -> Result<Option<A>, Status> {
        self.answers.message().await
    }

    /// Lets the server end the call, in the background. etcd counts a call that the client breaks off as a failed
    /// request.
    pub(crate) fn close(self, limit: Duration) {
        drop(self.open);
        task::spawn(async move { drop(tokio::time::timeout(limit, self.answers.into_future()).await) });
    }
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(MAX_ANSWER);
    match grpc.ready().await {
        Ok(()) => Ok(grpc),
        Err(error) => Err(Status::unknown(format!("the connection is not ready: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        assert_eq!(end_of(b"a/"), b"a0");
        assert_eq!(end_of(b"a\xff\xff"), b"b");
        assert_eq!(end_of(b"\xff"), [0]);
    }
}
