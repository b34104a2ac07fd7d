//! Plays random histories of one job in virtual time, and compares its alarm with a ledger after every step and
//! during every wait. The histories that few seeds reach are written out.
//!
//! `FENCEPOST_SEED` is the seed of the first history, and `FENCEPOST_GAMES` multiplies their number.

mod fleet;
mod ledger;

use fastrand::Rng;

use self::{
    fleet::{Ending, Fleet, Timers},
    ledger::Every,
};

const FIRST_SEED: u64 = 30;
const HISTORIES: u64 = 16;
const STEPS: usize = 50;
const SCHEDULES: [Every; 4] = [Every::minutes(5), Every::minutes(10), Every::minutes(30), Every::minutes(60)];
/// A preview can ask about any schedule.
const PREVIEWS: [Every; 3] = [Every::minutes(1), Every::minutes(10), Every::minutes(24 * 60)];

#[derive(Clone, Copy, Debug)]
enum Event {
    Wait,
    StartHost,
    StopHost,
    StopAllHosts,
    ChangeSchedule,
    Preview,
    RunByHand,
    Pause,
    Resume,
}

#[tokio::test]
async fn the_alarm_holds_from_lost_work_until_the_next_success_and_is_off_otherwise() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = number("FENCEPOST_SEED", FIRST_SEED);
    let mut failures = Vec::new();
    for seed in first..first + HISTORIES * number("FENCEPOST_GAMES", 1) {
        if let Err(history) = play(seed).await {
            println!("seed {seed}:\n{history}\n");
            failures.push(seed);
        }
    }

    if let Some(seed) = failures.first() {
        panic!(
            "the alarm is wrong with the seeds {failures:?}; repeat the first with\n\
             FENCEPOST_SEED={seed} cargo test -p fencepost --test client schedules::alarms"
        );
    }
}

#[tokio::test]
async fn a_missed_tick_outlasts_a_change_of_the_schedule_between_two_attempts() {
    let mut fleet = after_a_success("between-attempts", Timers::Own).await;
    fleet.stop_oldest_host().await;
    fleet.pass(20 * 60).await;
    fleet.start_host().await; // it catches up on the latest tick
    fleet.end_run(Ending::Fails).await;

    fleet.roll_out(Every::minutes(60), 60).await;
    fleet.pass(30).await;

    assert!(fleet.is_running(), "the old host has not begun its second attempt");
    assert_eq!(fleet.problems().await, ["overdue"]);
    fleet.assert_ledger_agrees().await;
}

#[tokio::test]
async fn a_rarer_schedule_of_a_client_of_the_service_counts_before_its_first_run() {
    let mut fleet = after_a_success("rarer", Timers::OfTheService).await;

    fleet.roll_out(Every::minutes(60), 0).await;
    fleet.pass(45 * 60).await;

    assert!(!fleet.is_running(), "the wait has reached the first tick of the new schedule");
    assert_eq!(fleet.problems().await, [""; 0]);
    fleet.assert_ledger_agrees().await;
}

#[tokio::test]
async fn after_a_rollback_a_hanging_run_raises_the_alarm_once_the_rarer_schedules_client_has_left() {
    let mut fleet = after_a_success("rollback", Timers::OfTheService).await;
    fleet.roll_out(Every::minutes(60), 1800).await;
    fleet.pass(10).await;
    fleet.run_by_hand().await;
    fleet.roll_out(Every::minutes(5), 600).await;

    fleet.pass(600 + 130).await;
    assert!(!fleet.problems().await.is_empty());
    fleet.assert_ledger_agrees().await;
}

/// Returns one host whose job runs every five minutes, with three attempts, and has just succeeded for the first time.
async fn after_a_success(name: &str, timers: Timers) -> Fleet {
    let mut fleet = Fleet::open(name, timers, 3, Every::minutes(5)).await;
    fleet.start_host().await;
    fleet.pass(5 * 60).await;
    fleet.end_run(Ending::Succeeds).await;
    fleet.pass(1).await;
    fleet
}

/// Returns the history up to the first wrong alarm.
async fn play(seed: u64) -> Result<(), String> {
    let mut random = Rng::with_seed(seed);
    let timers = if random.u8(..4) == 0 { Timers::OfTheService } else { Timers::Own };
    let attempts = random.choice([1, 3]).unwrap();
    let mut fleet = Fleet::open(&seed.to_string(), timers, attempts, random.choice(SCHEDULES).unwrap()).await;

    // Each history leaves out some kinds of event, since frequent successes and pauses would hide most faults.
    let mut events = vec![Event::Wait; 6];
    events.extend(some_of(&mut random, [Event::StopHost, Event::StopAllHosts, Event::ChangeSchedule, Event::Preview]));
    events.extend(some_of(&mut random, [Event::StartHost, Event::RunByHand, Event::Pause, Event::Resume]));
    let mut endings = vec![Ending::Succeeds];
    endings.extend(some_of(&mut random, [Ending::Succeeds, Ending::Fails, Ending::Fails, Ending::Vanishes]));
    let hangs_one_in = random.choice([4, 1000]).unwrap();

    if random.u8(..6) == 0 {
        events.extend([Event::RunByHand; 2]);
    } else {
        events.push(Event::StartHost);
        fleet.start_host().await;
    }

    fleet.pass(1).await;

    let mut is_hanging = false;
    for _ in 0..STEPS {
        if fleet.is_running() && random.u8(..if is_hanging { 8 } else { 2 }) == 0 {
            fleet.end_run(random.choice(&endings).copied().unwrap()).await;
            is_hanging = random.u32(..hangs_one_in) == 0;
        } else {
            let longest = if fleet.is_running() && !is_hanging { 30 } else { 3600 };
            happen(random.choice(&events).copied().unwrap(), longest, &mut fleet, &mut random).await;
        }

        fleet.verdict().await?;
        fleet.pass(1).await;
    }
    Ok(())
}

async fn happen(event: Event, longest_wait: u64, fleet: &mut Fleet, random: &mut Rng) {
    match event {
        Event::Wait => {
            let limit = random.choice([20, 400, 3600, 3600]).unwrap().min(longest_wait);
            fleet.pass(random.u64(1..=limit)).await;
        }
        Event::StartHost => fleet.start_host().await,
        Event::StopHost => fleet.stop_oldest_host().await,
        Event::StopAllHosts => {
            while fleet.has_hosts() {
                fleet.stop_oldest_host().await;
            }
        }
        Event::ChangeSchedule => {
            let rollout = random.choice([0, 60, 1800]).unwrap();
            fleet.roll_out(random.choice(SCHEDULES).unwrap(), rollout).await;
        }
        Event::Preview => fleet.preview(random.choice(PREVIEWS).unwrap()).await,
        Event::RunByHand => fleet.run_by_hand().await,
        Event::Pause => fleet.pause(random.u64(60..3600)).await,
        Event::Resume => fleet.resume().await,
    }
}

fn some_of<T, const N: usize>(random: &mut Rng, all: [T; N]) -> Vec<T> {
    all.into_iter().filter(|_| random.bool()).collect()
}
