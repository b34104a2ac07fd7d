//! Which instants are the ticks of a schedule.

use fencepost::{ErrorKind, clock::instant, scheduler::Schedule};

const HOUR_MS: u64 = 3_600_000;
const NEW_YEAR_2026_MS: u64 = 1_767_225_600_000;

/// The ticks after the start of a day of 2026, in UTC. Each one must be the latest until the next.
fn ticks<const N: usize>(expression: &str, zone: &str, day_of_year: u64) -> [String; N] {
    let schedule = Schedule::new(expression, zone).unwrap();
    let mut tick = NEW_YEAR_2026_MS + (day_of_year - 1) * 24 * HOUR_MS - 1;
    [(); N].map(|()| {
        tick = schedule.next_tick(tick).unwrap();
        let next = schedule.next_tick(tick).unwrap();
        for now in [tick, tick + 999, tick.midpoint(next), next - 1] {
            assert_eq!(schedule.latest_tick(now), Some(tick), "{schedule} at {}", instant(now));
        }
        instant(tick)[5..16].to_owned()
    })
}

#[test]
fn weekends_and_months_follow_the_calendar() {
    assert_eq!(ticks("0 3 * * mon-fri", "UTC", 2), ["01-02T03:00", "01-05T03:00"]);
    assert_eq!(ticks("0 0 31 * *", "UTC", 2), ["01-31T00:00", "03-31T00:00", "05-31T00:00"]);
    assert_eq!(ticks("0 0 29 2 *", "UTC", 1), ["02-29T00:00", "02-29T00:00"]);
    assert_eq!(ticks("@monthly", "Asia/Kolkata", 1), ["01-31T18:30", "02-28T18:30"]);
    assert_eq!(ticks("5/30 0 * * *", "UTC", 1), ["01-01T00:05", "01-01T00:35"]);
    for sunday in ["0 0 * * 0", "0 0 * * 7", "0 0 * * SUN", "@weekly"] {
        assert_eq!(ticks(sunday, "UTC", 1), ["01-04T00:00"], "{sunday}");
    }
    assert_eq!(ticks("0 0 * * 6-7", "UTC", 1), ["01-03T00:00", "01-04T00:00", "01-10T00:00"]);
    assert_eq!(ticks("@midnight", "UTC", 1), ["01-01T00:00", "01-02T00:00"]);
}

#[test]
fn either_day_field_may_match_unless_one_begins_with_a_star() {
    assert_eq!(ticks("0 0 6 * MON", "UTC", 1), ["01-05T00:00", "01-06T00:00", "01-12T00:00"]);
    assert_eq!(ticks("0 0 */2 * MON", "UTC", 1), ["01-05T00:00", "01-19T00:00"]);
}

/// On 29 March, Berlin's clocks go from 02:00 to 03:00, at 01:00 UTC.
#[test]
fn a_time_in_the_skipped_hour_has_one_tick_right_after_it() {
    assert_eq!(ticks("30 2 * * *", "Europe/Berlin", 87), ["03-28T01:30", "03-29T01:00", "03-30T00:30"]);
    assert_eq!(ticks("0,30 2,3 * * *", "Europe/Berlin", 88), ["03-29T01:00", "03-29T01:30", "03-30T00:00"]);
    assert_eq!(ticks("30 * * * *", "Europe/Berlin", 88), ["03-29T00:30", "03-29T01:30", "03-29T02:30"]);
    // Santiago skips midnight.
    assert_eq!(ticks("@daily", "America/Santiago", 248), ["09-05T04:00", "09-06T04:00", "09-07T03:00"]);
}

/// On 25 October, Berlin's clocks go from 03:00 to 02:00, at 01:00 UTC.
#[test]
fn a_fixed_time_in_the_repeated_hour_has_one_tick_and_an_interval_goes_on() {
    for zone in ["Europe/Berlin", "CET-1CEST,M3.5.0,M10.5.0/3"] {
        assert_eq!(ticks("30 2 * * *", zone, 297), ["10-24T00:30", "10-25T00:30", "10-26T01:30"]);
        assert_eq!(ticks("30 2,14 * * *", zone, 298), ["10-25T00:30", "10-25T13:30"]);
        assert_eq!(ticks("@hourly", zone, 298), ["10-25T00:00", "10-25T01:00", "10-25T02:00"]);
        assert_eq!(ticks("*/30 2 * * *", zone, 298), ["10-25T00:00", "10-25T00:30", "10-25T01:00", "10-25T01:30"]);
    }
}

#[test]
fn each_minute_around_a_change_of_the_clocks_lies_between_two_successive_ticks() {
    for expression in ["30 2 * * *", "15,45 1-3 * * *", "*/20 * * * *", "10 */2 * * *"] {
        let schedule = Schedule::new(expression, "Europe/Berlin").unwrap();
        for midnight in [87, 297].map(|days| NEW_YEAR_2026_MS + days * 24 * HOUR_MS) {
            for now in (midnight - HOUR_MS..midnight + 3 * HOUR_MS).step_by(60_000) {
                let latest = schedule.latest_tick(now).unwrap();
                let next = schedule.next_tick(now).unwrap();
                assert!(latest <= now && now < next, "{schedule} at {}", instant(now));
                assert_eq!(schedule.next_tick(latest), Some(next), "{schedule} at {}", instant(now));
                assert_eq!(schedule.latest_tick(next - 1), Some(latest), "{schedule} at {}", instant(now));
            }
        }
    }
}

#[test]
fn several_expressions_have_the_ticks_of_all() {
    assert_eq!(ticks("0 12 * * *;30 17 * * *; 0 12 1 * *", "UTC", 1), ["01-01T12:00", "01-01T17:30", "01-02T12:00"]);
}

/// Versions of `croner` disagree on this form, but old and new hosts must not.
#[test]
fn a_step_from_a_weekday_can_reach_sunday() {
    for weekdays in ["1/2", "mon/2", "monday/2", "+1/2", "1,3/2"] {
        let ticks = ticks(&format!("0 3 * * {weekdays}"), "UTC", 1);
        assert_eq!(ticks, ["01-02T03:00", "01-04T03:00", "01-05T03:00", "01-07T03:00"], "{weekdays}");
    }
    assert_eq!(ticks("0 0 3 * * 5/2#L", "UTC", 1), ["01-25T03:00", "01-30T03:00"]);
    assert_eq!(ticks("0 3 * * 2/2", "UTC", 1), ["01-01T03:00", "01-03T03:00", "01-06T03:00"]);
    assert_eq!(Schedule::new("0 3 * * 1/2", "UTC").unwrap().expression(), "0 3 * * 1/2");
}

#[test]
fn forms_of_other_timers_with_one_meaning_are_accepted() {
    assert_eq!(
        ticks("0 0 * * fri-mon", "UTC", 1),
        ["01-02T00:00", "01-03T00:00", "01-04T00:00", "01-05T00:00", "01-09T00:00"]
    );
    assert_eq!(ticks("0 23-1 * * *", "UTC", 1), ["01-01T00:00", "01-01T01:00", "01-01T23:00"]);
    assert_eq!(ticks("CRON_TZ=Asia/Tokyo 0 3 * * *", "UTC", 1), ["01-01T18:00"]);
    assert_eq!([ticks("0 3 * * *", "+08:00", 1), ticks("0 3 * * *", "-03:30", 1)], [["01-01T19:00"], ["01-01T06:30"]]);
    for (foreign, standard) in [
        ("0 3 * January,sept monday-Thurs", "0 3 * Jan,sep mon-Thu"),
        ("0 3 28-3 nov-feb 6-0", "0 3 28-31,1-3 nov-DEC,JAN-feb 6-SAT,SUN-0"),
        ("0 3 1-7 * +monday", "0 3 1-7 * +mon"),
        ("0 3 * * 7-2", "0 3 * * SUN-2"),
        ("0 0 12 ? * MON#1 *", "0 0 12 ? * MON#1"),
        ("0 3 * * 1L,fri-satl,1/2L", "0 3 * * 1L,fri-sat#L,1/2#L"),
    ] {
        assert_eq!(Schedule::new(foreign, "UTC").unwrap().expression(), standard);
    }
}

#[test]
fn an_expression_that_spring_or_quartz_reads_differently_is_refused_with_both_spellings() {
    for (ambiguous, theirs, crons) in [
        ("0 0 9 1-7 * MON", "0 0 9 1-7 * +MON", "0 0 9 1-7 * *; 0 0 9 * * MON"),
        ("0 0 9 ? * 2-6", "0 0 9 ? * MON-FRI", "0 0 9 * * 2-6"),
        ("0 0 9 ? * 1,7", "0 0 9 ? * SUN,SAT", "0 0 9 * * 1,7"),
        ("0 0 9 ? * 2#1", "0 0 9 ? * MON#1", "0 0 9 * * 2#1"),
        ("0 0 9 ? * 6L", "0 0 9 ? * FRIL", "0 0 9 * * 6L"),
        ("0 0 9 ? * 2/2", "0 0 9 ? * MON-SAT/2", "0 0 9 * * 2/2"),
    ] {
        for refused in [Schedule::new(ambiguous, "UTC"), Schedule::local(&format!("@daily; {ambiguous}"))] {
            let message = refused.unwrap_err().to_string();
            assert!(message.contains(&format!("{theirs:?}")) && message.contains(&format!("{crons:?}")), "{message}");
        }

        // A stored schedule keeps the meaning that it has in cron.
        let stored = Schedule::lenient(ambiguous, "UTC").unwrap();
        let [theirs, crons] = [theirs, crons].map(|expression| Schedule::new(expression, "UTC").unwrap());
        let by_day = |schedule: &Schedule| {
            Vec::from_iter((0..60).map(|day| schedule.next_tick(NEW_YEAR_2026_MS + day * 86_400_000)))
        };
        assert_eq!(by_day(&stored), by_day(&crons), "{ambiguous}");
        assert_ne!(by_day(&stored), by_day(&theirs), "{ambiguous}");
    }

    assert_eq!(ticks("0 9 1-7 * MON", "UTC", 1), ["01-01T09:00", "01-02T09:00"]);
    assert_eq!(ticks("0 0 9 1-7 * +MON", "UTC", 1), ["01-05T09:00", "02-02T09:00"]);
    for plain in ["0 9 1-7 * MON", "0 9 ? * 2", "0 0 9 * * 1-5", "0 0 9 ? * 0-4", "0 0 9 1 * ?"] {
        assert_eq!(Schedule::new(plain, "UTC").unwrap().warnings(NEW_YEAR_2026_MS), [""; 0], "{plain}");
    }
}

#[test]
fn a_step_that_is_larger_than_its_field_keeps_its_ticks_and_warns() {
    let warnings = |expression| Schedule::new(expression, "UTC").unwrap().warnings(NEW_YEAR_2026_MS).concat();
    assert_eq!(ticks::<3>("*/90 * * * *", "UTC", 1), ticks::<3>("0 * * * *", "UTC", 1));
    for (expression, step) in
        [("*/90 * * * *", 90), ("*/360 * * * *", 360), ("0 */48 * * *", 48), ("*/61 * * * * *", 61)]
    {
        assert!(warnings(expression).contains(&format!("the step {step} is larger")), "{expression}");
    }
    for plain in ["*/60 * * * *", "0 */24 * * *", "0 0 */31 */12 */7", "@daily"] {
        assert_eq!(warnings(plain), "", "{plain}");
    }
}

#[test]
fn a_zone_after_the_fields_gets_advice() {
    for expression in ["0 0 * * * UTC", "0 0 0 * * * Europe/Berlin"] {
        let error = Schedule::new(expression, "UTC").unwrap_err();
        assert!(error.to_string().contains("--time-zone"), "{error}");
    }
}

#[test]
fn a_bad_schedule_says_what_is_wrong() {
    for (expression, zone, message) in [
        ("", "UTC", "it needs 5 fields, and has 0"),
        ("0 3 * *", "UTC", "it needs 5 fields, and has 4"),
        ("0 24 * * *", "UTC", "the hour is \"24\", but takes 0 to 23"),
        ("*/0 * * * *", "UTC", "the minute is \"*/0\""),
        ("0 3 * * * root", "UTC", "the day of the week is \"root\""),
        ("0 3 * * é\u{1b}", "UTC", "the day of the week is \"é\\u{1b}\""),
        ("@reboot", "UTC", "the names are @hourly"),
        ("0 0 30 2 *", "UTC", "never matches"),
        ("@daily; 0 0 30 2 *", "UTC", "\"0 0 30 2 *\" never matches"),
        ("@daily;", "UTC", "it needs 5 fields, and has 0"),
        ("0 22-2/2 * * *", "UTC", "steps in rising ranges"),
        ("0 25-2 * * *", "UTC", "the hour is \"25-2\""),
        ("0 3 * * mondays", "UTC", "the day of the week is \"mondays\""),
        ("@every 5m", "UTC", "such as '*/5 * * * *'"),
        ("*-*-* 03:00", "UTC", "systemd's OnCalendar"),
        ("0 12 * * ? *", "UTC", "AWS puts the year last"),
        ("0 0 12 ? * 2-6 *", "UTC", "Quartz counts Sunday as 1"),
        ("0 0 12 * * ? 2030", "UTC", "Quartz's year; remove it"),
        ("@daily", "GMT+08:00", "write +02:00"),
        ("@daily", "/usr/share/zoneinfo/UTC", "is unknown"),
        (&"1,".repeat(300), "UTC", "the limit is 512"),
        ("@daily", "Europe/Berln", "the time zone \"Europe/Berln\" is unknown"),
        ("@daily", "UTC+2", "is unknown"),
        ("@daily", "../zoneinfo/UTC", "is unknown"),
        ("@daily", "localtime", "is unknown"),
        ("@daily", "", "is unknown"),
    ] {
        let error = Schedule::new(expression, zone).unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidInput && error.to_string().contains(message), "{error}");
    }

    let schedule = Schedule::new("@daily", "Europe/Berlin").unwrap();
    assert_eq!((schedule.latest_tick(u64::MAX), schedule.next_tick(u64::MAX)), (None, None));
}
