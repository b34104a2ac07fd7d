package fencepost;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiConsumer;

/**
 * Counts grants, holders, losses and elections for the clients of one private service, which counts the rest. meter.ts
 * is the same for Node, and explains the design. The monitor guards all totals.
 */
final class Meter {
    /** The upper bounds of a histogram in seconds, as in the service. */
    private static final double[] BUCKETS =
        {0.001, 0.005, 0.02, 0.1, 0.5, 1, 5, 15, 60, 300, 900, 3600, 14400, Double.POSITIVE_INFINITY};
    /** Each election is a series, so a program with ids in their names must not add more. */
    private static final int MAX_ELECTIONS = 1000;
    /** The label for each reason that counts as a loss. */
    private static final Map<String, String> REASONS = Map.of(
            "expired", "Expired", "taken_over", "TakenOver", "session_expired", "SessionExpired", "deleted", "Deleted");

    /** The value of the label {@code store}, which the service tells us. */
    volatile String store = "unknown";
    /** The scheduled jobs, whose gauges the service reads from the store at each scrape. */
    final Set<String> jobs = ConcurrentHashMap.newKeySet();

    private final List<Group> groups = new ArrayList<>();
    private final Group other = new Group("");
    private final Map<String, Election> elections = new HashMap<>();
    private long failedScrapes;
    private boolean hasWarned;

    /** The totals of the locks whose names begin with a prefix. */
    private static final class Group {
        final String prefix;
        /** How many holds fell into each bucket and no lower one. */
        final long[] buckets = new long[BUCKETS.length];
        final Map<String, Long> lost = new HashMap<>();
        long acquired;
        long ended;
        double heldSeconds;

        Group(String prefix) {
            this.prefix = prefix;
        }
    }

    private static final class Election {
        int leading;
        long wonMs;
    }

    /** One lease in the metrics. Only its first end counts. */
    final class Hold {
        private final long beganNanos = System.nanoTime();
        private final Group group;
        /** Null unless the lease is a leader's. */
        private final Election election;
        /** After this time, an expiry is due to {@link Options#maxHold}, and no loss. */
        private final long limitMs;
        private boolean hasEnded;

        private Hold(Group group, Election election, Grant grant) {
            this.group = group;
            this.election = election;
            // The holder learns of the end early. Twice the watchdog's notice also covers the time that replies take.
            this.limitMs = grant.maxHoldMs() - 2 * grant.noticeMs();
        }

        /** {@code loss} is null unless the lease was lost. */
        void end(LeaseLostException loss) {
            double seconds = (System.nanoTime() - beganNanos) / 1e9;
            int bucket = 0;
            while (seconds > BUCKETS[bucket]) {
                bucket++;
            }
            boolean isLost = loss != null && !(loss.reason.equals("expired") && seconds * 1000 >= limitMs);

            synchronized (Meter.this) {
                if (hasEnded) {
                    return;
                }
                hasEnded = true;
                group.buckets[bucket]++;
                group.ended++;
                group.heldSeconds += seconds;
                if (election != null) {
                    election.leading--;
                }
                if (isLost && REASONS.containsKey(loss.reason)) {
                    group.lost.merge(REASONS.get(loss.reason), 1L, Long::sum);
                }
            }
        }
    }

    Meter(List<String> prefixes) {
        for (String prefix : prefixes) {
            groups.add(new Group(prefix));
        }
    }

    /** Reports this process as a candidate. */
    void enter(String election) {
        synchronized (this) {
            if (elections.size() < MAX_ELECTIONS) {
                elections.putIfAbsent(election, new Election());
            }
            if (elections.containsKey(election) || hasWarned) {
                return;
            }
            hasWarned = true;
        }
        Log.warn("this process has taken part in " + MAX_ELECTIONS + " elections, so further ones have no metrics and "
                + "raise no alerts; use locks for names that contain ids");
    }

    /** Counts a lease until the result is ended. */
    synchronized Hold begin(Lease lease, String lock, Grant grant) {
        Group group = other;
        for (Group each : groups) {
            if (lock.startsWith(each.prefix) && (group == other || each.prefix.length() > group.prefix.length())) {
                group = each;
            }
        }
        group.acquired++;

        Election election = lease instanceof Leadership ? elections.get(lock) : null;
        if (election != null) {
            election.leading++;
            election.wonMs = System.currentTimeMillis();
        }
        return new Hold(group, election, grant);
    }

    /** Notes that the service has not answered, usually because it has died and cannot open its store again. */
    synchronized void noteFailedScrape() {
        failedScrapes++;
    }

    /** Passes on each series, as its name with its labels, and its value. */
    synchronized void report(BiConsumer<String, Number> samples) {
        String ofStore = "store=" + quoted(store);
        for (Group group : groups) {
            report(group, ofStore + ",group=" + quoted(group.prefix), samples);
        }
        report(other, groups.isEmpty() ? ofStore : ofStore + ",group=\"other\"", samples);

        if (failedScrapes > 0) {
            String labels = ofStore + ",operation=\"opening\",kind=\"Unavailable\"";
            samples.accept("fencepost_errors_total{" + labels + "}", failedScrapes);
        }
        elections.forEach((name, election) -> {
            String labels = "{election=" + quoted(name) + "}";
            samples.accept("fencepost_election_leading" + labels, election.leading);
            if (election.wonMs != 0) {
                samples.accept("fencepost_election_won_timestamp_seconds" + labels, election.wonMs / 1000.0);
            }
        });
    }

    private static void report(Group group, String labels, BiConsumer<String, Number> samples) {
        if (group.acquired == 0) {
            return;
        }
        samples.accept("fencepost_acquired_total{" + labels + "}", group.acquired);
        samples.accept("fencepost_holders{" + labels + "}", group.acquired - group.ended);
        long count = 0;
        for (int bucket = 0; bucket < BUCKETS.length; bucket++) {
            count += group.buckets[bucket];
            String bound = Metrics.format(BUCKETS[bucket]);
            samples.accept("fencepost_held_seconds_bucket{" + labels + ",le=\"" + bound + "\"}", count);
        }
        samples.accept("fencepost_held_seconds_sum{" + labels + "}", group.heldSeconds);
        samples.accept("fencepost_held_seconds_count{" + labels + "}", count);
        group.lost.forEach((reason, lost) ->
                samples.accept("fencepost_lost_total{" + labels + ",reason=\"" + reason + "\"}", lost));
    }

    private static String quoted(String label) {
        return '"' + Masking.masked(label).replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n") + '"';
    }
}
