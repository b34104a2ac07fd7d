//! Waits for an answer on a connection that can end at any moment.

use std::{
    io,
    pin::{Pin, pin},
};

use fencepost_core::{
    answer_limit::AnswerLimit,
    clock::{self, BootClock},
    future::boxed,
    unanswered::OpenRequest,
};
use redis::{Cmd, ErrorKind, Pipeline, RedisResult, Value};

use super::link::{Driver, LOOK_AFTER, Link};

/// Sends a command, and waits for its answer until `limit` is over or the connection ends.
pub(crate) async fn answer_within(limit: &AnswerLimit, link: &mut Link, command: &Cmd) -> RedisResult<Value> {
    let request = OpenRequest::begin();
    let Link { connection, driver } = link;
    let answer = within(limit, driver, pin!(connection.send_packed_command(command))).await;
    end(request, answer.and_then(Value::extract_error))
}

/// Like [`answer_within`], for the commands of a pipeline. If one fails, its error is among the answers.
/// The pipeline must be no transaction, and ignore no answer.
pub(crate) async fn answers_within(
    limit: &AnswerLimit,
    link: &mut Link,
    commands: &Pipeline,
) -> RedisResult<Vec<Value>> {
    let request = OpenRequest::begin();
    debug_assert!(!commands.is_transaction());
    let Link { connection, driver } = link;
    end(request, within(limit, driver, pin!(connection.send_packed_commands(commands, 0, commands.len()))).await)
}

/// Records whether the request was answered. After a timeout or a broken connection, the server may still apply it.
fn end<T>(request: OpenRequest, answer: RedisResult<T>) -> RedisResult<T> {
    request.end(!answer.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse)));
    answer
}

/// Waits for the answer to a request on the connection of `driver`.
async fn within<T: Send>(
    limit: &AnswerLimit,
    driver: &Driver,
    mut answer: Pin<&mut (impl Future<Output = RedisResult<T>> + Send)>,
) -> RedisResult<T> {
    // With a timer of Tokio, the kernel sets and cancels a timer whenever the runtime waits. The boot clock sets one at
    // most once in this time.
    let waited = limit.timeout().min(LOOK_AFTER);
    if let Some(answer) = clock::within(&BootClock, waited, &mut answer).await {
        limit.note_answer();
        return answer;
    }
    if driver.has_ended() {
        return boxed(driver.answer(answer)).await;
    }
    boxed(limit.wait_rest(waited, answer)).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}
