//! Small programs on the API of 0.1.7.

use fencepost::{Error, ErrorKind, LockName, Locks, jobs::Pause};

fn origin(pause: &Pause) -> Option<&str> {
    pause.inherited_from.as_deref()
}

#[test]
fn a_name_can_be_masked() -> Result<(), Error> {
    assert_eq!(LockName::new("postgres://app:tulip77@db/shop")?.masked(), "postgres://app:***@db/shop");
    Ok(())
}

#[tokio::test]
async fn a_reused_key_is_a_mismatch() -> Result<(), Error> {
    let locks = Locks::open("memory:released-key").await?.fenced()?;
    let charge = |amount| locks.once("payment/8e03").fingerprint(amount).spawn(async { Ok::<_, Error>(1) });

    charge("13 EUR").await?.into_result()?;
    assert_eq!(charge("14 EUR").await?.into_result().unwrap_err().kind(), ErrorKind::Mismatch);
    Ok(())
}
