//! Limits a client's calls in flight, so that a renewal never waits behind more than about 512 KiB of their replies
//! (R1).
//!
//! Nobody knows the size of a reply before it has come, so the window opens as that of TCP does. It starts with room
//! for two of the largest cells, and widens with each small reply while it is full. A large reply narrows it again at
//! once, and so does a second in which it was not needed.
//!
//! # Design
//!
//! **The window follows the replies.** Rejected: a fixed one, which either lets hundreds of large replies through or
//! makes a distant client read a thousand small cells two at a time. The price is that the window is too wide for one
//! round trip when a flood of small cells turns into a flood of large ones of the same kind.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::sync::{Semaphore, watch};

use crate::{
    cells::MAX_CELL_BYTES,
    clock::{self, Clock, Moment},
    error::{Error, ErrorKind, Operation},
    mutex::Mutex,
    name::LockName,
};

const MIN_CALLS: usize = 2;
/// Each reply widens a full window by so many calls, so that it triples in a round trip.
const GROWTH: usize = 2;
/// As many as a listing of jobs reads at once.
const MAX_CALLS: usize = 256;
/// A link of 10 Mbit/s carries this in less than half a second, and a renewal can need several round trips.
const MAX_BYTES: usize = MIN_CALLS * MAX_CELL_BYTES;
/// A window returns to [`MIN_CALLS`] after it has been more than half empty for this long.
const UNUSED: Duration = Duration::from_secs(1);
/// If no call has ended for this long, one more may go. The callers in the window may have stopped polling (C1), or
/// wait for the one silent server of a cluster.
const STALLED: Duration = Duration::from_millis(500);

/// The window for one kind of call.
#[derive(Debug)]
pub struct Window {
    clock: Arc<dyn Clock>,
    /// The places that are free. Callers get them in the order of their arrival.
    free: Semaphore,
    state: Mutex<State>,
    /// Passes the error of a call that met a silent store to the callers that wait.
    outages: watch::Sender<Option<Error>>,
}

#[derive(Debug)]
struct State {
    /// How many calls should be in flight at most.
    width: usize,
    /// The places that exist, free or not. They exceed `width` until enough calls have ended.
    places: usize,
    /// When a reply last found the window at least half full.
    needed_at: Moment,
    /// How many calls have ended or passed a stall.
    moves: u64,
    /// How many calls the store has answered.
    replies: u64,
}

/// A place in the window, until it is dropped.
#[derive(Debug)]
pub struct Turn<'a>(&'a Window);

impl Window {
    /// An empty window of the least width.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let state = State { width: MIN_CALLS, places: MIN_CALLS, needed_at: clock.now(), moves: 0, replies: 0 };
        Arc::new(Self { clock, free: Semaphore::new(MIN_CALLS), state: Mutex::new(state), outages: Default::default() })
    }

    /// Takes a free place, if there is one.
    pub fn try_enter(&self) -> Option<Turn<'_>> {
        let mut state = self.state.lock();
        if state.width > MIN_CALLS && self.clock.now().since(state.needed_at) > UNUSED {
            state.width = MIN_CALLS;
            self.fit_places(&mut state);
        }
        self.free.try_acquire().ok()?.forget();
        Some(Turn(self))
    }

    /// Waits for a place. Cancel safe.
    ///
    /// # Errors
    /// Fails if a call in the window finds the store silent. A few at a time, the callers would otherwise need minutes
    /// to find that out (C2).
    pub async fn enter(&self, operation: Operation, name: Option<&LockName>) -> Result<Turn<'_>, Error> {
        if let Some(turn) = self.try_enter() {
            return Ok(turn);
        }
        let mut outages = self.outages.subscribe();
        let mut place = pin!(self.free.acquire());
        loop {
            let moves = self.state.lock().moves;
            tokio::select! {
                biased;
                _ = outages.changed() => {
                    if let Some(error) = &*outages.borrow() {
                        return Err(error.copied().during(operation).about(name).not_applied());
                    }
                }
                place = &mut place => {
                    place.expect("nobody closes the semaphore").forget();
                    return Ok(Turn(self));
                }
                () = clock::sleep(&*self.clock, STALLED) => {
                    let mut state = self.state.lock();
                    if state.moves == moves {
                        state.moves += 1;
                        state.places += 1;
                        return Ok(Turn(self));
                    }
                }
            }
        }
    }

    /// Adds or removes free places, so that their number gets as close to the width as it can.
    fn fit_places(&self, state: &mut State) {
        if state.places < state.width {
            self.free.add_permits(state.width - state.places);
            state.places = state.width;
        } else {
            state.places -= self.free.forget_permits(state.places - state.width);
        }
    }

    fn note_reply(&self, bytes: usize) {
        let free = self.free.available_permits();
        let mut state = self.state.lock();
        state.replies += 1;
        if free <= state.width / 2 {
            state.needed_at = self.clock.now();
        }
        let wanted = if free == 0 { state.width + GROWTH } else { state.width };
        state.width = wanted.min(MAX_BYTES / bytes.max(1)).clamp(MIN_CALLS, MAX_CALLS);
    }
}

impl Turn<'_> {
    /// Ends the turn of a caller that has made its call by itself, and has got a reply of so many bytes.
    pub fn end(self, bytes: usize) {
        self.0.note_reply(bytes);
    }

    /// Makes the call, and fits the window to the size of its reply.
    ///
    /// # Errors
    /// That of the call.
    pub async fn run<T>(
        self,
        call: impl Future<Output = Result<T, Error>>,
        bytes_of: impl FnOnce(&T) -> usize,
    ) -> Result<T, Error> {
        let window = self.0;
        let began = window.clock.now();
        let replies = window.state.lock().replies;
        let result = call.await;
        match &result {
            Ok(reply) => window.note_reply(bytes_of(reply)),
            Err(error) => {
                // After a quick error, the next caller can find out for itself.
                let has_timed_out =
                    error.kind() == ErrorKind::Unavailable && window.clock.now().since(began) >= STALLED;
                if has_timed_out && window.state.lock().replies == replies {
                    window.outages.send_replace(Some(error.copied()));
                }
            }
        }
        result
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.moves += 1;
        state.places -= 1;
        self.0.fit_places(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;
    use crate::{clock::ManualClock, error::Applied};

    fn window() -> (Arc<Window>, ManualClock) {
        let clock = ManualClock::new();
        (Window::new(Arc::new(clock.clone())), clock)
    }

    fn fill(window: &Window) -> Vec<Turn<'_>> {
        std::iter::from_fn(|| window.try_enter()).collect()
    }

    /// Keeps the window full for one round trip, and returns how many calls it had.
    fn round_trip(window: &Window, bytes: usize) -> usize {
        let turns = fill(window);
        let calls = turns.len();
        let mut next = Vec::new();
        for turn in turns {
            turn.run(ready(Ok(())), |()| bytes).now_or_never().unwrap().unwrap();
            next.extend(fill(window));
        }
        calls
    }

    #[test]
    fn r1_only_small_replies_open_the_window_and_only_while_it_is_needed() {
        let (window, clock) = window();
        assert_eq!([(); 3].map(|()| round_trip(&window, MAX_CELL_BYTES)), [2; 3]);
        assert_eq!([(); 7].map(|()| round_trip(&window, 100)), [2, 6, 18, 54, 162, 256, 256]);
        assert_eq!([(); 2].map(|()| round_trip(&window, MAX_CELL_BYTES / 8)), [256, 16]);
        clock.advance(UNUSED * 2);
        assert_eq!(fill(&window).len(), 2);
    }

    #[test]
    fn c1_callers_pass_stalled_calls_singly() {
        let (window, clock) = window();
        let _stalled = fill(&window);
        let mut waiting: Vec<_> = (0..3).map(|_| Box::pin(window.enter(Operation::Inspect, None))).collect();
        let mut passed = Vec::new();
        for expected in [0, 1, 2, 3] {
            waiting.retain_mut(|caller| caller.now_or_never().map(|turn| passed.push(turn.unwrap())).is_none());
            assert_eq!(passed.len(), expected);
            clock.advance(STALLED);
        }
        drop(passed);
        assert!(window.try_enter().is_none(), "a pass leaves no place behind");
    }

    #[test]
    fn c2_the_waiting_callers_fail_only_with_a_call_that_found_the_store_silent() {
        for (took, others_are_answered, fails) in
            [(STALLED, false, true), (STALLED, true, false), (STALLED / 2, false, false)]
        {
            let (window, clock) = window();
            let mut turns = fill(&window);
            let mut waiting: Vec<_> = (0..20).map(|_| Box::pin(window.enter(Operation::Inspect, None))).collect();
            assert!(waiting.iter_mut().all(|caller| caller.now_or_never().is_none()));

            let (failing, other) = (turns.remove(0), turns.remove(0));
            let call = async {
                clock.advance(took);
                if others_are_answered {
                    other.run(ready(Ok(())), |()| 0).await?;
                }
                Err::<(), _>(Error::new(ErrorKind::Unavailable, Operation::Update, "silent"))
            };
            failing.run(call, |()| 0).now_or_never().unwrap().unwrap_err();
            let last = waiting.pop().unwrap().now_or_never().and_then(Result::err);
            assert_eq!(last.map(|error| error.applied()), fails.then_some(Applied::No));
        }
    }
}
