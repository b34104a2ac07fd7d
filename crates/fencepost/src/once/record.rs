//! The record in a key's cell, and how the client writes a result there.

use std::time::Duration;

use fencepost_core::{
    cells::Expected,
    claim::{Claimant, Holder, Holding, LossReason, SERVICE_TTL_LABEL},
    clock::wall_unix_ms,
    error::{Error, ErrorKind, Operation},
    name::LockName,
    owner::Owner,
    url::parse_span,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    DEFAULT_RETENTION, KEEP_FOR, Kept, NotKept, Once, PAYLOAD, Refusal,
    json::{self, Json},
};
use crate::{
    cell::{Cell, MAX_CELL_BYTES, Versioned},
    client::{Client, cleaner::release_with_retries},
    lease::RELEASE_TIMEOUT,
};

/// The rest of a record is about this long, so a store that refuses such a result would refuse the bare record too.
const SHORT_RESULT_BYTES: usize = 256;
/// How long the client tries each of the writes that follow the failure of a long result.
const TIME_TO_RECONNECT: Duration = Duration::from_secs(2);
/// The kind of the cell that shows whether the store accepts short writes.
const PROBE: &str = "probe";
const PROBE_LASTS: Duration = Duration::from_secs(10);

/// The cell for the result, and the values that its record needs.
#[derive(Debug)]
pub(super) struct ResultCell {
    pub(super) cell: Cell<Record>,
    pub(super) found: Versioned<Record>,
    pub(super) fingerprint: Option<String>,
    pub(super) by: Claimant,
}

/// The value in the cell of a key whose work is done.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
    by: Claimant,
    at_unix_ms: u64,
    outcome: Outcome,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Result(Json),
    NotKept,
}

impl Record {
    /// Whether the payload is the same. A call without a payload is not compared.
    pub(super) fn is_for<P>(&self, call: &Once<P>) -> bool {
        call.fingerprint.is_none() || call.fingerprint == self.fingerprint
    }

    /// The outcome for a client that brings its result, but finds this record. If the record is what `value` would have
    /// led to, it counts as written by an earlier call of the same client, and otherwise as another client's.
    fn compare(&self, value: &serde_json::Result<Json>) -> Result<(), NotKept> {
        match (&self.outcome, value) {
            (Outcome::Result(kept), Ok(value)) if json::is_same(kept, value) => Ok(()),
            (Outcome::NotKept, value) if !value.as_ref().is_ok_and(|value| self.has_room_for(value)) => {
                let message = "the result is too long for a cell, or cannot be written as JSON";
                Err(NotKept::Unfit(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied()))
            }
            _ => Err(NotKept::AnotherWas),
        }
    }

    fn has_room_for(&self, value: &Json) -> bool {
        let record = Self { outcome: Outcome::Result(value.clone()), ..self.clone() };
        serde_json::to_vec(&record).is_ok_and(|json| json.len() <= MAX_CELL_BYTES)
    }

    pub(super) fn outcome_for<P, T: DeserializeOwned>(self, call: &Once<P>) -> Result<Result<Kept<T>, Refusal>, Error> {
        if !self.is_for(call) {
            return Ok(Err(Refusal::OtherPayload));
        }
        let Record { by, at_unix_ms, outcome, .. } = self;
        match outcome {
            Outcome::NotKept => Ok(Err(Refusal::ResultNotKept { by, at_unix_ms })),
            Outcome::Result(value) => {
                let value = serde_json::from_str(value.get()).map_err(|source| {
                    let message =
                        format!("the stored result for {:?} has a different type than this program expects", call.key);
                    Error::new(ErrorKind::Corrupt, Operation::Update, message).not_applied().caused_by(source)
                })?;
                Ok(Ok(Kept { value, by, at_unix_ms }))
            }
        }
    }
}

/// Stores the result for a lease that has no guard, and releases that lease unless the write's outcome is unknown. The
/// options of `begin` come from the lease's labels. The caller reports the outer error as [`NotKept::Unknown`].
pub(super) async fn keep_detached(
    client: &Client,
    holding: &Holding,
    cell: Cell<Record>,
    value: serde_json::Result<Json>,
) -> Result<Result<(), NotKept>, Error> {
    let lock = holding.name();
    let find_holder = || client.store.find_holder(lock, &holding.owner);
    let (_, holder) = cell.raw.with_retries(find_holder).await.map_err(Error::not_applied)?;
    let Some(Holder { claimant: by, expires_in, .. }) = holder else {
        // An earlier call may have stored the result and released the lease.
        if let Some(record) = cell.read().await? {
            return Ok(record.compare(&value));
        }
        let message = "the lease for the work has ended, so its result is not kept";
        let lost = Error::new(ErrorKind::Lost(LossReason::Expired), Operation::Update, message).not_applied();
        return Err(lost.on_lock(lock).in_store(client.store.capabilities().store));
    };

    // A renewal that is under way can still add a whole TTL.
    let could_last = by.label(SERVICE_TTL_LABEL).and_then(parse_span).max(expires_in).unwrap_or_default();
    let keep_for = by.label(KEEP_FOR).and_then(parse_span).unwrap_or(DEFAULT_RETENTION);
    let cell = cell.expiring(keep_for)?;
    let found = cell.fetch_to_change().await?;
    let kept = match &found.value {
        Some(record) => record.compare(&value),
        None => {
            let ours = value.as_ref().ok().cloned();
            let result_cell = ResultCell { fingerprint: by.label(PAYLOAD).map(str::to_owned), cell, found, by };
            match (result_cell.keep(value).await, ours) {
                // The caller may have repeated this call while it was under way.
                (Err(NotKept::AnotherWas), Some(ours)) => {
                    result_cell.cell.read().await?.map_or(Err(NotKept::AnotherWas), |record| record.compare(&Ok(ours)))
                }
                (kept, _) => kept,
            }
        }
    };

    if !matches!(kept, Err(NotKept::Unknown(_))) {
        let until = client.clock.now().after(RELEASE_TIMEOUT);
        if let Err(error) = release_with_retries(|| client.store.release(holding), &*client.clock, until).await {
            tracing::debug!(lock = %lock.masked(), %error, "the client releases the key in the background");
            client.release_detached(holding.clone(), could_last);
        }
    }
    Ok(kept)
}

impl ResultCell {
    pub(super) async fn keep(&self, value: serde_json::Result<Json>) -> Result<(), NotKept> {
        let value = match value {
            Ok(value) => value,
            Err(source) => {
                let message = "the result cannot be written as JSON and read again";
                let error = Error::new(ErrorKind::InvalidInput, Operation::Update, message);
                return self.keep_without_result(error.not_applied().caused_by(source)).await;
            }
        };

        match self.write(&self.cell, Outcome::Result(value.clone())).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(NotKept::AnotherWas),
            Err(error) if error.kind() == ErrorKind::InvalidInput => self.keep_without_result(error).await,
            Err(error) if value.get().len() > SHORT_RESULT_BYTES => self.keep_long(value, error).await,
            Err(error) => Err(NotKept::Unknown(error)),
        }
    }

    /// Records that the work is done, although no cell can hold its result.
    async fn keep_without_result(&self, why: Error) -> Result<(), NotKept> {
        match self.write(&self.cell, Outcome::NotKept).await {
            Ok(true) => Err(NotKept::Unfit(why)),
            Ok(false) => Err(NotKept::AnotherWas),
            Err(error) => Err(NotKept::Unknown(error)),
        }
    }

    /// Goes on after the write of a long result has failed with `error`.
    ///
    /// A server or a proxy can have a lower limit than a cell, and some just hang up, which looks like an outage.
    /// Giving up the result is final, so the client does that only if the write also fails right after a short one has
    /// succeeded.
    async fn keep_long(&self, value: Json, error: Error) -> Result<(), NotKept> {
        if self.write_probe().await.is_err() {
            return Err(NotKept::Unknown(error));
        }

        let cell = self.cell.patient_for(TIME_TO_RECONNECT);
        match self.write(&cell, Outcome::Result(value)).await {
            Ok(true) => Ok(()),
            // A record that is there now can be this client's own.
            Ok(false) => Err(NotKept::Unknown(error)),
            Err(refusal) => match self.write(&cell, Outcome::NotKept).await {
                Ok(true) => Err(NotKept::Unfit(refusal)),
                Ok(false) | Err(_) => Err(NotKept::Unknown(error)),
            },
        }
    }

    /// Writes a short-lived cell that nobody reads, to learn whether the store accepts writes.
    async fn write_probe(&self) -> Result<(), Error> {
        let name = LockName::new(Owner::random()?.to_string())?;
        let probe = Cell::new(self.cell.raw.client.clone(), PROBE, &name)?.expiring(PROBE_LASTS)?;
        let probe = probe.while_closing().patient_for(TIME_TO_RECONNECT);
        probe.write(&Versioned { value: None, seen: Expected::Absent }, &true).await.map(drop)
    }

    /// Writes the outcome. `false` if another client has written one.
    async fn write(&self, cell: &Cell<Record>, outcome: Outcome) -> Result<bool, Error> {
        let fingerprint = self.fingerprint.clone();
        let by = self.by.clone();
        let record = Record { fingerprint, by, at_unix_ms: wall_unix_ms(self.cell.clock()), outcome };
        Ok(cell.write(&self.found, &record).await?.is_ok())
    }
}
