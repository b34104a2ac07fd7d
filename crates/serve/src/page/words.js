// Puts names, clients, numbers and times into words.

/** A field as people may see it. If it contains a password, the service sends a masked copy beside it. */
const shown = (object, field) => object[`masked_${field}`] ?? object[field];
const nameOf = (object) => shown(object, "name");

const clientOf = (party) => shown(party, "labels")?.client;
const labelsOf = (party) =>
  Object.entries(shown(party, "labels") ?? {})
    .filter(([key]) => key !== "client" && !key.startsWith("fencepost."))
    .map(([key, value]) => `${key}=${value}`);
const processOf = ({ user, host, pid }) => `${user}@${host} pid\u00a0${pid}`;
const calledOf = (party) => clientOf(party) ?? processOf(party);
const about = (party) => [clientOf(party), processOf(party), ...labelsOf(party)].filter(Boolean).join(" ");

const number = (value) => value.toLocaleString("en");
const count = (value, one) => `${number(value)} ${one}${value === 1 ? "" : "s"}`;
/** "2 of 300 locks" if the filter has left some out. */
const countOf = (found, all, one) => `${found < all ? `${number(found)} of ` : ""}${count(all, one)}`;
const shortened = (line) => (line.length > 200 ? `${line.slice(0, 200)}…` : line).replaceAll("\t", " ").trim();
const facts = (...all) => all.filter(Boolean).join(" · ");

const formatter = (options) => new Intl.DateTimeFormat("en-GB", options).format;
const TIME = { hour: "2-digit", minute: "2-digit", second: "2-digit" };
// Times are in the browser's zone, and name it, because a schedule beside them may have another.
const ZONED_DAY = { day: "numeric", month: "short", timeZoneName: "short" };
const clock = formatter(TIME);
const zonedClock = formatter({ ...TIME, timeZoneName: "short" });
const moment = formatter({ ...ZONED_DAY, ...TIME, year: "numeric" });
const shortMoment = formatter({ ...ZONED_DAY, ...TIME, second: undefined, weekday: "short" });

/** A time of day, with its day if that is not obvious. */
const recentMoment = (unixMs) => (since(unixMs) < 12 * 3_600_000 ? zonedClock(unixMs) : shortMoment(unixMs));

function span(ms) {
  const s = Math.max(0, Math.floor(ms / 1000));
  const both = (large, small) => (small.startsWith("0") ? large : `${large} ${small}`);
  if (s < 60) return `${s} s`;
  if (s < 3600) return both(`${Math.floor(s / 60)} min`, `${s % 60} s`);
  if (s < 86_400) return both(`${Math.floor(s / 3600)} h`, `${Math.floor(s / 60) % 60} min`);
  return both(`${Math.floor(s / 86_400)} d`, `${Math.floor(s / 3600) % 24} h`);
}
