package fencepost;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

// # Design
//
// One timer sweeps over all leases of a client. When one is due, it takes along those that are nearly due, so the
// leases fall into step, and a few sweeps and requests serve any number of them. Rejected: a timer and a request for
// each lease, which cost several times the CPU time, and a thread for every few leases while a service stalls.
//
// Each batch gets a thread at once. That needs no limit, because batches are few, and with a limit, batches that hang
// could cost other leases (R1). The timer's thread never waits for a reply, so nothing delays the report of a loss.

/** Decides when the leases of one client are renewed, and makes their watchdogs check their deadlines. */
final class Renewals {
    /** Timers stand still while the machine sleeps, so all watchdogs read the clocks at least this often. */
    private static final long MAX_PAUSE_MS = 1000;

    private final Set<Watchdog> running = ConcurrentHashMap.newKeySet();

    // The monitor guards these. A watchdog may call in from within its own monitor, so none is called within this one.
    /** Null if no sweep is planned. */
    private Future<?> timer;
    private long sweepAtNanos;

    void add(Watchdog watchdog) {
        running.add(watchdog);
        sweepWithin(watchdog.pauseMs());
    }

    void remove(Watchdog watchdog) {
        running.remove(watchdog);
    }

    /** Brings the next sweep forward, unless it comes within this time anyway. */
    synchronized void sweepWithin(long pauseMs) {
        long delayMs = Math.min(pauseMs, MAX_PAUSE_MS);
        long atNanos = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(delayMs);
        if (timer == null || atNanos - sweepAtNanos < 0) {
            cancelTimer();
            sweepAtNanos = atNanos;
            timer = Background.schedule(delayMs, this::sweep);
        }
    }

    private synchronized void cancelTimer() {
        if (timer != null) {
            timer.cancel(false);
            timer = null;
        }
    }

    private void sweep() {
        cancelTimer();
        if (running.isEmpty()) {
            return;
        }
        sweepWithin(MAX_PAUSE_MS); // first, so that an error below does not end the sweeps

        long pauseMs = shortestPauseMs();
        if (pauseMs <= 0) {
            List<Watchdog> due = new ArrayList<>();
            for (Watchdog watchdog : running) {
                if (watchdog.beginRenewalIfNearlyDue()) {
                    due.add(watchdog);
                }
            }
            Background.execute(() -> RenewalBatch.split(due).forEach(batch -> Background.execute(batch::renew)));
            pauseMs = shortestPauseMs();
        }
        sweepWithin(pauseMs);
    }

    private long shortestPauseMs() {
        long shortest = MAX_PAUSE_MS;
        for (Watchdog watchdog : running) {
            shortest = Math.min(shortest, watchdog.pauseMs());
        }
        return shortest;
    }
}
