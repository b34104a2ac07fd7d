use super::*;

const SAMPLE: &str = "\
# m h dom mon dow command
SHELL=/bin/bash
GREETING = ' hello '
CRON_TZ=Europe/Berlin

# fencepost: --name backup --attempts 3 --max-hold 2h
0 3 * * *\tdump | gzip > /mnt/$(date +\\%F).gz
@hourly  cd /srv && ./sync.sh --token secret
30 17 * * mon-fri  cd /srv && ./sync.sh --token secret
";

fn parse(text: impl AsRef<[u8]>) -> Result<Crontab, String> {
    Crontab::parse(text.as_ref(), &Options { attempts: Some(2), ..Options::default() })
}

/// Everything but the numbers of the lines.
fn jobs(text: impl AsRef<[u8]>) -> String {
    format!("{:?}", Vec::from_iter(parse(text).unwrap().entries.into_values().map(|entry| Entry { line: 0, ..entry })))
}

#[test]
fn a_line_has_the_variables_above_it_and_the_options_of_its_comment() {
    let Crontab { entries, warnings, .. } = parse(SAMPLE).unwrap();
    let [backup, sync] = Vec::from_iter(entries.into_values()).try_into().unwrap();
    assert_eq!((&*backup.launch.name, backup.line, backup.attempts(), sync.attempts()), ("backup", 7, 3, 2));
    assert_eq!(backup.launch.command, ["/bin/bash", "-c", "dump | gzip > /mnt/$(date +%F).gz"]);
    assert_eq!((backup.launch.max_hold, sync.launch.max_hold), (Some(Duration::from_secs(7200)), None));
    assert!(backup.launch.variables.contains(&("GREETING".into(), " hello ".into())));
    assert!(sync.launch.name.starts_with("sync.sh-"));
    assert_eq!(sync.schedule.to_string(), "30 17 * * mon-fri; @hourly (Europe/Berlin)");
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn the_jobs_depend_on_no_order_of_lines_and_no_editor() {
    let mut lines: Vec<_> = SAMPLE.lines().collect();
    lines.swap(7, 8);
    for text in [
        lines.join("\n"),
        SAMPLE.replace('\n', "\r\n"),
        SAMPLE.replace('\n', "\r"),
        SAMPLE.replace('\n', " \t\n\n  "),
        SAMPLE.replace("0 3 *", "0\u{a0}3  *").replace("# fencepost: --name ", "#Fencepost:\u{a0}--name\t"),
        format!("# Fencepost: nightly jobs\n{SAMPLE}"),
    ] {
        assert_eq!(jobs(&text), jobs(SAMPLE), "{text:?}");
    }
    assert_eq!(jobs([b"# caf\xe9\n", SAMPLE.as_bytes()].concat()), jobs(SAMPLE));
}

#[test]
fn one_command_under_two_values_of_a_variable_is_two_jobs_and_the_first_keeps_its_name() {
    let names = |text: &str| Vec::from_iter(parse(text).unwrap().unnamed.into_iter().map(|(name, _)| name));
    let text = "TASK=a\n@daily echo $TASK\nTASK=b\n@daily echo $TASK\n@hourly echo $TASK\nTASK=a\n@hourly echo $TASK";
    let [first, second, third, fourth] = names(text).try_into().unwrap();
    assert_eq!(first, job_name::default_name("echo $TASK"));
    assert!(first != second && second == third && first == fourth && second.starts_with("echo-"));
    assert_eq!(names(&format!("PATH=/opt/r42\n{text}")), names(text));
    assert_eq!(parse(text).unwrap().entries[&second].variables["TASK"], "b");
}

#[test]
fn a_job_that_is_commented_out_takes_its_options_with_it() {
    for off in
        ["# * * * * * a", "#0 3 L jan mon a", "## @Daily a", "# off for now: */5 * * * * a", "# why\n#0 25 * * a"]
    {
        let text = format!("# fencepost: --name a --attempts 9\n{off}\n");
        for rest in ["", "@daily b", "# fencepost: --name b\n@daily b"] {
            assert_eq!(jobs(text.clone() + rest), jobs(rest), "{off}");
        }
        let warnings = parse(text).unwrap().warnings;
        assert!(warnings.concat().contains("options in line 1 have no effect"), "{warnings:?}");
    }
    assert_eq!(jobs("# # fencepost: --name a\n# @daily a\n@daily b"), jobs("@daily b"));
    assert_eq!(jobs(SAMPLE.replace("2h\n", "2h\n# 3 attempts; ask @ada\n# m h dom mon dow\n")), jobs(SAMPLE));
}

#[test]
fn a_column_with_the_user_of_this_process_changes_nothing() {
    let user = String::from_utf8(std::process::Command::new("id").arg("-un").output().unwrap().stdout).unwrap();
    let file = |user: &str| format!("PATH=/nowhere\n17 * * * *\t{user} \tcd / && a\n@daily {user} b");
    assert_eq!(jobs(file(user.trim())), jobs(file("")));
}

#[test]
fn an_error_names_the_line_and_the_cure_and_no_secret() {
    let long = format!("@daily echo {}", "x".repeat(MAX_LAUNCH_BYTES));
    for (text, message) in [
        ("\n0 25 * * * a", "line 2: the schedule \"0 25 * * *\" is not valid: the hour is"),
        ("@reboot a", "start that command from systemd"),
        ("@every 5m a", "such as '*/5 * * * *'"),
        ("PATH=/nowhere\n0 3 * * * daemon /bin/a", "remove that column"),
        ("0 3 * * *", "no command"),
        ("0 3 * * PASSWORD=secret a", "five time fields"),
        ("0 3 * mysqldump -psecret", "five time fields"),
        ("0 3 psql postgres://app:secret@db 1", "five time fields"),
        ("0 3 * jna mon a", "the month is \"jna\""),
        ("0 3 L jan mno a", "is \"mno\""),
        ("# fencepost: redis://:secret@a\n@daily a", "unexpected argument 'URL'"),
        ("# fencepost: --ttl redis://:secret@a\n@daily a", "invalid value 'URL'"),
        ("0 0 3 * * * a", "pass --seconds"),
        ("# fencepost: --seconds\n0 0 3 * * * * a", "too many time fields"),
        ("export PASSWORD=secret", "without `export`"),
        ("FENCEPOST_STORE=redis://:secret@a", "in the environment of `fencepost cron`"),
        ("CRON_TZ=Berlin", "line 1: the time zone \"Berlin\" is unknown"),
        ("SHELL=/bin/bash -l", "without arguments"),
        ("# fencepost: --atempts 3\n@daily a", "line 1: unexpected argument '--atempts'"),
        ("# fencepost: --name a\n# removed\n\n@daily b", "line 3: the options in line 1 must be on a single line"),
        ("@daily a\n# fencepost: --name a\n", "line 2: no job follows"),
        ("# fencepost: --max-hold 5s\n@daily a", "--retry-pause 10s must be shorter"),
        ("# fencepost: --grace 20s\n@daily a", "at most half of --ttl"),
        ("@daily dump\n# fencepost: --ttl 1m\n@hourly dump", "line 3: line 1 already defines the job \"dump-"),
        ("# fencepost: --name a\n@daily dump\nDB=b\n# fencepost: --name a\n@daily dump", "already defines"),
        ("# fencepost: --seconds\n0 0 9 1-7 * MON a", "write \"0 0 9 1-7 * +MON\" for both"),
        ("@\0d\0a\0", "not text in UTF-8"),
        (&long, "the limit of 30 KiB"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(message) && !error.contains("secret"), "{text:.80}: {error}");
    }
    assert!(parse(b"@daily caf\xe9").unwrap_err().contains("not text in UTF-8"));
}

#[test]
fn what_may_surprise_gets_a_warning() {
    for (text, message) in [
        ("MAILTO=ops@example.com", "line 1: `fencepost cron` sends no mail"),
        ("@daily a\n@hourly a\n@daily a", "line 3: this line repeats an earlier one"),
        ("PATH=$PATH:/opt", "$PATH is not replaced"),
        ("@daily date +%F", r"write \%"),
        ("TZ=Pacific/Nauru\n@daily a", "set CRON_TZ"),
        ("*/90 * * * * a", "the step 90 is larger"),
    ] {
        assert!(parse(text).unwrap().warnings.concat().contains(message), "{text}");
    }
    assert_eq!(parse("MAILTO=\"\"\nTZ=Asia/Tokyo\nCRON_TZ=UTC\n@daily a").unwrap().warnings, [""; 0]);
}

#[test]
fn misplaced_options_and_a_lock_around_the_job_get_a_warning() {
    for (text, warning) in [
        ("#fencepost --name a\n@daily a", "with a colon"),
        ("@daily a # fencepost: --name a", "in a line above the job"),
        ("# fencepost: --name a\n@daily fencepost run a -- b", "would wait for itself"),
    ] {
        let warnings = parse(text).unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{text}: {warnings:?}");
    }
}

/// `FENCEPOST_GAMES` multiplies the number of files, and `FENCEPOST_SEED` chooses others.
#[test]
fn a_damaged_file_is_refused_with_its_line_or_has_schedules_that_others_can_read() {
    const PIECES: &str = "\n|\r| |\u{a0}|\u{2028}|\0|é|ß|#|=|%|\\|'|\"|;|*|?|/|-|,|+|@|L|W|0|7|31|60|255|256|\
        18446744073709551615|/0|#5|L-|LW|-1|sunday|feb|dec-|22-2|@yearly|CRON_TZ=|+14:00|<+03>-3|TZ=UTC |root |\
        --seconds |--ttl |--grace |--retry-pause |--allowed-delay |--time-zone |0s|1ms|500000000000y";

    let pieces: Vec<_> = PIECES.split('|').collect();
    let number = |name, usual: u64| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(number("FENCEPOST_SEED", 0));
    let mut schedules = 0;

    for _ in 0..500 * number("FENCEPOST_GAMES", 1) {
        let lines = SAMPLE.split_inclusive('\n').filter(|_| random.bool());
        let mut words: Vec<_> = lines.flat_map(|line| line.split_inclusive([' ', '=', '*'])).collect();
        for _ in 0..random.usize(1..5) {
            let place = random.usize(..=words.len());
            let end = random.usize(place..=words.len().min(place + 1));
            words.splice(place..end, (random.u8(..5) > 0).then(|| pieces[random.usize(..pieces.len())]));
        }

        let text = words.concat();
        match std::panic::catch_unwind(|| parse(&text)).unwrap_or_else(|_| panic!("{text:?}")) {
            Err(why) => assert!(why.starts_with("line ") && !why.contains(['\n', '\r']), "{text:?}: {why}"),
            Ok(crontab) => {
                for Entry { schedule, .. } in crontab.entries.into_values() {
                    let now = random.u64(1 << 40..1 << 41);
                    let tick = schedule.next_tick(now).filter(|tick| *tick > now);
                    assert!(tick.is_some() && tick == schedule.latest_tick(tick.unwrap()), "{text:?} at {now}");
                    let stored = Schedule::new(schedule.expression(), schedule.time_zone());
                    assert_eq!(stored.ok().and_then(|stored| stored.next_tick(now)), tick, "{text:?} at {now}");
                    schedules += 1;
                }
            }
        }
    }
    assert!(schedules > 50, "only {schedules} jobs were valid");
}
