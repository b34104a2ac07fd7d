//! Handles schedules that were written for other timers, such as Quartz, Spring, AWS or systemd.
//!
//! [`translate`] rewrites a foreign spelling if its meaning is certain, and otherwise explains what to write instead.
//! [`difference`] finds an expression that is valid here, but has other ticks in Quartz or Spring.

/// A field of an expression.
pub(super) struct Field {
    pub(super) name: &'static str,
    /// The values that it takes, for people.
    pub(super) values: &'static str,
    first: u8,
    last: u8,
    /// The names of its values, from the first one on.
    names: &'static [&'static str],
}

const MONTHS: &[&str] = &[
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: &[&str] = &["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];

pub(super) const FIELDS: [Field; 6] = [
    Field { name: "second", values: "0 to 59", first: 0, last: 59, names: &[] },
    Field { name: "minute", values: "0 to 59", first: 0, last: 59, names: &[] },
    Field { name: "hour", values: "0 to 23", first: 0, last: 23, names: &[] },
    Field { name: "day of the month", values: "1 to 31", first: 1, last: 31, names: &[] },
    Field { name: "month", values: "1 to 12, or JAN to DEC", first: 1, last: 12, names: MONTHS },
    Field { name: "day of the week", values: "0 to 7, or SUN to SAT", first: 0, last: 6, names: WEEKDAYS },
];

const QUARTZ_WEEKDAYS: &str =
    "Quartz counts Sunday as 1 while Fencepost counts it as 0, so write the days of the week as names, such as MON-FRI";

/// Takes `CRON_TZ=ZONE` or `TZ=ZONE` off the front, where Go's cron library has it.
pub(super) fn split_zone(expression: &str) -> (Option<&str>, &str) {
    let rest = ["CRON_TZ=", "TZ="].iter().find_map(|prefix| expression.trim_start().strip_prefix(prefix));
    match rest.and_then(|rest| rest.split_once(char::is_whitespace)) {
        Some((zone, rest)) => (Some(zone), rest),
        None => (None, expression),
    }
}

/// Rewrites an expression that the parser has refused into one that every release reads. The error names the dialect
/// and the fix.
pub(super) fn translate(fields: &[&str]) -> Result<Vec<String>, String> {
    let is_systemd = |field: &&str| field.contains(':') || ["hourly", "daily", "weekly", "monthly"].contains(field);
    let fields = match fields {
        ["@every", ..] => Err(
            "`@every` is not supported, because each host would count from its own start, so use fixed times such as \
             '*/5 * * * *'",
        ),
        [_] | [_, _] | [_, _, _] | [_, _, _, _] if fields.iter().any(is_systemd) => {
            Err("it looks like systemd's OnCalendar, and docs/reference/schedules.md shows how to translate that")
        }
        [_, _, "?", _, _, _] | [_, _, _, _, "?", _] => Err(
            "AWS puts the year last, but Fencepost has no year field, so remove it and write the days of the week as \
             names",
        ),
        [_, _, _, _, _, weekday, "*"] if has_numbers(weekday) => Err(QUARTZ_WEEKDAYS),
        [six @ .., "*"] if six.len() == 6 => Ok(six),
        [_, _, _, _, _, _, year] if year.starts_with("20") => Err("the seventh field is Quartz's year; remove it"),
        _ => Ok(fields),
    }?;

    Ok(match fields.len() {
        count @ (5 | 6) => fields.iter().zip(&FIELDS[6 - count..]).map(|(text, field)| field.translate(text)).collect(),
        _ => fields.iter().map(ToString::to_string).collect(),
    })
}

/// Joins the fields of an expression, and applies `change` to each item of its days of the week.
pub(super) fn change_weekdays(fields: &[&str], change: fn(&str) -> Option<String>) -> String {
    let [others @ .., weekdays] = fields else { return String::new() };
    let items: Vec<_> = weekdays.split(',').map(|item| change(item).unwrap_or_else(|| item.to_owned())).collect();
    [others, &[&items.join(",")]].concat().join(" ")
}

/// Turns `1/2` into `1-7/2`. Our releases have always let such a step reach Sunday, but newer versions of `croner` end
/// it at Saturday, and all hosts of a job must agree on its ticks.
pub(super) fn spell_out_step(item: &str) -> Option<String> {
    let (start, step) = item.split_once('/')?;
    let is_one_day = start.ends_with(|last: char| last.is_ascii_alphanumeric()) && !start.contains('-');
    is_one_day.then(|| format!("{start}-7/{step}"))
}

/// Turns `5-6L` into `5-6#L`, since older versions of `croner` accept a bare `L` only after a single day.
pub(super) fn spell_out_last(item: &str) -> Option<String> {
    let days = item.strip_suffix(['L', 'l'])?;
    (days.contains(['-', '/']) && !days.contains('#')).then(|| format!("{days}#L"))
}

/// Says how Spring or Quartz would read a valid expression differently, and how to write each meaning. Their
/// expressions have six fields.
pub(super) fn difference(expression: &str) -> Option<String> {
    let [second, minute, hour, day, month, weekday] = expression.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let with_days = |day: &str, weekday: &str| format!("{second} {minute} {hour} {day} {month} {weekday}");

    let has_zero = weekday.split([',', '-']).any(|number| number == "0");
    if day == "?" && has_numbers(weekday) && !has_zero {
        let names = Vec::from_iter(weekday.split(',').map(name_quartz_days)).join(",");
        return Some(format!(
            "the schedule {expression:?} is ambiguous, because Quartz counts Sunday as 1 and cron as 0; write {:?} for \
             Quartz's days, or {:?} for cron's",
            with_days("?", &names),
            with_days("*", weekday)
        ));
    }

    (!day.starts_with(['*', '?']) && !weekday.starts_with(['*', '?', '+'])).then(|| {
        format!(
            "the schedule {expression:?} is ambiguous, because in Spring both day fields must match, and in cron \
             either; write {:?} for both, or \"{}; {}\" for either, which is two lines in a crontab",
            with_days(day, &format!("+{weekday}")),
            with_days(day, "*"),
            with_days("*", weekday)
        )
    })
}

/// Spells an item of Quartz's days of the week with names, such as `MON-FRI` for `2-6`.
fn name_quartz_days(item: &str) -> String {
    let (days, rest) = item.split_at(item.find(['/', '#', 'L', 'l']).unwrap_or(item.len()));
    let name = |day: &str| {
        let name = day.parse::<usize>().ok().and_then(|number| WEEKDAYS.get(number.saturating_sub(1)));
        name.map_or(day, |name| &name[..3]).to_owned()
    };
    let names = Vec::from_iter(days.split('-').map(name)).join("-");
    // An open step ends on Saturday in Quartz, and on Sunday here.
    let end = if rest.starts_with('/') && !days.contains(['-', '*']) { "-SAT" } else { "" };
    format!("{names}{end}{rest}")
}

/// Warns of a step such as `*/90`, which looks like an interval but matches only the start of its range.
pub(super) fn oversized_step(expression: &str) -> Option<String> {
    expression.split(' ').rev().zip(FIELDS.iter().rev()).find_map(|(text, field)| {
        let mut steps = text.split(',').filter_map(|item| item.split_once('/')?.1.parse::<u32>().ok());
        let step = steps.find(|step| *step > u32::from(field.last - field.first) + 1)?;
        Some(format!(
            "check the schedule {expression:?}: the step {step} is larger than the field of the {}, which takes {}, so \
             only its first value matches; use a larger field, as in '0 */6 * * *' for every 360 minutes, or several \
             expressions",
            field.name, field.values
        ))
    })
}

/// Whether the field names a day of the week by its number. The number of a step, or after `#`, is none.
fn has_numbers(weekday: &str) -> bool {
    weekday
        .split(',')
        .filter_map(|item| item.split(['/', '#']).next())
        .any(|days| days.contains(|c: char| c.is_ascii_digit()))
}

impl Field {
    /// Shortens names, and splits ranges that wrap around. Timers disagree on the steps of such a range, so those stay
    /// wrong.
    fn translate(&self, text: &str) -> String {
        let (plus, text) = text.strip_prefix('+').map_or(("", text), |rest| ("+", rest));
        let items = text.split(',').map(|item| {
            let item: String = item.split_inclusive(['-', '/', '#']).map(|part| self.shorten(part)).collect();
            let Some((from, to)) = item.split_once('-') else { return item };
            match (self.value(from), self.value(to)) {
                // Only Sunday has a second number.
                (Some(7), Some(..7)) if self.names == WEEKDAYS => format!("SUN-{to}"),
                (Some(start), Some(end)) if end < start && (self.first..=self.last).contains(&start) => {
                    format!("{from}-{},{}-{to}", self.spell(self.last), self.spell(self.first))
                }
                _ => item,
            }
        });
        plus.to_owned() + &items.collect::<Vec<_>>().join(",")
    }

    /// `part` can end with a separator.
    fn shorten(&self, part: &str) -> String {
        let word = part.trim_end_matches(['-', '/', '#']);
        if self.place_of(word).is_some() { [&word[..3], &part[word.len()..]].concat() } else { part.to_owned() }
    }

    fn value(&self, word: &str) -> Option<u8> {
        word.parse().ok().or_else(|| Some(self.first + self.place_of(word)?))
    }

    fn place_of(&self, word: &str) -> Option<u8> {
        let word = word.to_ascii_uppercase();
        (0..).zip(self.names).find(|(_, name)| word.len() >= 3 && name.starts_with(&word)).map(|(place, _)| place)
    }

    fn spell(&self, value: u8) -> String {
        self.names.get(usize::from(value - self.first)).map_or_else(|| value.to_string(), |name| name[..3].to_owned())
    }
}
