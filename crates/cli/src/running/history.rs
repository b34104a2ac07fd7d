//! Runs a command with a record in the job's history.

use fencepost::{
    Error, ErrorKind,
    jobs::{self, Recording},
    scheduler::TickTurn,
};

use crate::{
    output::exit::{self, Ending},
    running::{
        relay::Relay,
        supervisor::{End, Outcome},
    },
};

/// Records how a run has ended. With `stderr`, a failed run keeps its last lines.
pub(crate) async fn finish(recording: Recording, outcome: &Outcome, stderr: Option<&mut Relay>) {
    explained(recording, outcome, stderr).await.finish(for_history(outcome), Some(outcome.ending.exit_code)).await;
}

/// Stores how an attempt at a tick has ended. `recording` is [`explained`] already.
pub(crate) async fn finish_tick(turn: TickTurn, recording: Recording, outcome: Outcome) -> Outcome {
    if outcome.end == End::TooLate {
        let _ = turn.give_back().await; // if it fails, the attempt counts as vanished
        finish(recording, &outcome, None).await;
        return outcome;
    }
    let finished = if outcome.failed_work.is_some() {
        settle_despite_failed_work(turn, recording, &outcome).await
    } else {
        turn.finish_with_record(for_history(&outcome), Some(outcome.ending.exit_code), recording).await
    };
    match finished {
        Ok(()) => outcome,
        // The command has succeeded, but another run had taken over.
        Err(error) => {
            let ending = Ending::coded("lost", exit::LOST).saying(error.to_string());
            Outcome { ending, end: End::Stopped, ..outcome }
        }
    }
}

/// The command's success settles the tick, so no host repeats it, while the failure in the history raises the alarm.
async fn settle_despite_failed_work(turn: TickTurn, recording: Recording, outcome: &Outcome) -> Result<(), Error> {
    let settled = turn.finish(jobs::Outcome::Succeeded).await;
    finish(recording, outcome, None).await;
    match settled {
        Err(error) if !matches!(error.kind(), ErrorKind::Lost(_)) => {
            tracing::warn!("{error}; the command has succeeded, but another attempt may repeat it");
            Ok(())
        }
        settled => settled,
    }
}

/// The outcome for the job's history.
pub(crate) fn for_history(outcome: &Outcome) -> jobs::Outcome {
    match outcome.end {
        End::Code(0) if !outcome.cut_short && outcome.failed_work.is_none() => jobs::Outcome::Succeeded,
        End::Code(_) | End::NotStarted | End::Broken => jobs::Outcome::Failed,
        End::Stopped | End::TooLate => jobs::Outcome::LeaseLost,
    }
}

/// Adds the reason for the outcome. With `stderr`, a failed run keeps its last lines.
pub(crate) async fn explained(recording: Recording, outcome: &Outcome, stderr: Option<&mut Relay>) -> Recording {
    let recording = recording.because(outcome.reason());
    match stderr.filter(|_| for_history(outcome) != jobs::Outcome::Succeeded) {
        Some(stderr) => recording.with_stderr(&stderr.last_errors().await),
        None => recording,
    }
}
