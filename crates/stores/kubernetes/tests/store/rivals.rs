//! Leases that Fencepost shares with client-go.

use std::{assert_matches, process::Stdio};

use fencepost_core::claim::{LossReason, Renewal};
use fencepost_servers::KilledOnDrop;
use tokio::time::sleep;

use crate::{steps::*, *};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn fencepost_and_kube_scheduler_exclude_each_other() {
    let site = Site::new("scheduler");
    let store = site.open().await;
    let mut command = Command::new("kube-scheduler");
    command.arg("--kubeconfig").arg(SERVER.admin_kubeconfig()).arg("--secure-port=0").stderr(Stdio::null());
    let options = [
        "resource-namespace=scheduler",
        "resource-name=x",
        "lease-duration=6s",
        "renew-deadline=5s",
        "retry-period=500ms",
    ];
    command.args(options.map(|option| format!("--leader-elect-{option}")));
    let is_leading = async || {
        sleep(ms(200)).await;
        let locks = store.inspect(Some(&name("x"))).await.unwrap();
        locks.iter().flat_map(|lock| &lock.holders).any(|holder| holder.claimant.user == "external")
    };

    let first = KilledOnDrop(command.spawn().unwrap());
    eventually(SOON * 2, "the scheduler leads", is_leading).await;
    let ours = claim("x", ms(6000));
    let turn = queue(&store, &ours).await;
    sleep(ms(12_000)).await;
    assert!(!turn.is_finished(), "the scheduler renews its lease");
    drop(first);
    within(SOON, "the lease of the dead scheduler ends", turn).await.unwrap().unwrap();

    let _second = KilledOnDrop(command.spawn().unwrap());
    for _ in 0..15 {
        assert!(is_renewed(&renewed(&store, &ours).await), "the scheduler waits");
        sleep(ms(1000)).await;
    }
    eventually(SOON * 2, "the scheduler takes the lease that nobody renews", is_leading).await;
    assert_matches!(renewed(&store, &ours).await, Ok(Renewal::Lost(LossReason::TakenOver)));
}

fn plant(site: &Site, lease: &str, seconds: u32, year: u32) {
    let spec =
        format!("holderIdentity: a, leaseDurationSeconds: {seconds}, renewTime: '{year}-01-01T00:00:00.000000Z'");
    site.admin("PUT", lease, &format!("metadata: {{name: {lease}}}\nspec: {{{spec}}}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn t2_the_clock_of_a_rival_does_not_count() {
    let site = Site::new("clocks");
    plant(&site, "live", 300, 2001);
    plant(&site, "dead", 1, 2099);
    sleep(ms(7000)).await;
    let store = site.open().await;
    assert!(!try_take(&store, "live").await.unwrap());
    assert!(try_take(&store, "dead").await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn a_rival_without_a_server_time_is_waited_out() {
    let site = Site::new("untracked");
    plant(&site, "x", 2, 2001);
    site.admin("PATCH", "x", r#"{"metadata": {"managedFields": [{}]}}"#);
    let store = site.open().await;
    let began = now();
    within(SOON, "its lease ends", queue(&store, &claim("x", TTL)).await).await.unwrap().unwrap();
    assert!(now().since(began) > ms(2000));
}

/// client-go does both: it erases a later holder when it resigns after a pause.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Kubernetes"]
async fn an_emptied_spec_ends_the_lease_of_a_rival_and_ours() {
    let site = Site::new("emptied");
    let store = site.open().await;
    let resign = || site.admin("PATCH", "x", r#"{"spec": {"holderIdentity": "", "leaseDurationSeconds": 1}}"#);
    plant(&site, "x", 300, 2001);
    let ours = claim("x", TTL);
    let turn = queue(&store, &ours).await;
    assert_eq!(site.admin("GET", "x", "")["spec"]["holderIdentity"], "a");
    resign();
    let fence = within(ms(7000), "the watch wakes the waiter", turn).await.unwrap().unwrap().fence;
    resign();
    assert_matches!(renewed(&store, &ours).await, Ok(Renewal::Lost(_)));
    assert!(granted(&store, &claim("x", TTL)).await.fence > fence);
}
