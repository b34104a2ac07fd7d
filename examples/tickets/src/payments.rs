//! Charges once for each `Idempotency-Key`, also if the client hangs up and retries.

use std::{sync::Arc, time::Duration};

use axum::{Json, extract::State, http::StatusCode};
use fencepost::{
    Correctness, Locks,
    once::{Ran, Refusal},
};
use serde::{Deserialize, Serialize};

use crate::{Shop, failure::Failure, idempotency_key::IdempotencyKey};

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct Payment {
    account: i64,
    amount: u32,
}

pub async fn pay(
    State(shop): State<Arc<Shop>>,
    IdempotencyKey(key): IdempotencyKey,
    Json(payment): Json<Payment>,
) -> Result<String, Failure> {
    let key = format!("payments/{}/{key}", payment.account); // two customers can choose the same key
    let charge = shop.provider.clone().charge(key.clone(), payment);
    charge_once(&shop.locks, &key, payment.amount, charge).await
}

async fn charge_once(
    locks: &Locks<Correctness>,
    key: &str,
    amount: u32,
    charge: impl Future<Output = Result<String, Failure>> + Send + 'static,
) -> Result<String, Failure> {
    let once = locks.once(key).fingerprint(amount.to_string()).wait(Duration::from_secs(10));
    match once.spawn(charge).await? {
        Ran::Refused(Refusal::InProgress(_)) => Err(Failure::Refused(StatusCode::CONFLICT, "the charge is under way")),
        ran => ran.into_result(),
    }
}

#[derive(Clone)]
pub struct Provider {
    client: reqwest::Client,
    url: String,
}

impl Provider {
    pub fn new(url: String) -> reqwest::Result<Self> {
        Ok(Self { client: reqwest::Client::builder().timeout(Duration::from_secs(10)).build()?, url })
    }

    /// Returns the receipt. The provider gets the key too: after a crash or a timeout, only it knows of the charge.
    async fn charge(self, key: String, payment: Payment) -> Result<String, Failure> {
        let request = self.client.post(self.url).header("idempotency-key", key).json(&payment);
        let receipt = async { request.send().await?.error_for_status()?.text().await };
        receipt.await.map_err(|error| Failure::Unknown(error.without_url().into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_pays_for_one_payment() {
        let locks = Locks::open("memory:payments").await.unwrap().fenced().unwrap();
        let pay = |amount, receipt: &'static str| charge_once(&locks, "8e03", amount, async { Ok(receipt.into()) });

        assert_eq!(pay(30, "first").await.unwrap(), "first");
        assert_eq!(pay(30, "second").await.unwrap(), "first");
        assert!(matches!(pay(99, "third").await, Err(Failure::Refused(StatusCode::UNPROCESSABLE_ENTITY, _))));
    }
}
