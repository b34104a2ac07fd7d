package fencepost;

import java.util.function.LongSupplier;

/** The clock of one scheduled job, which follows the {@link StoreClock}. */
final class JobTimer {
    /** Timers stand still while the machine sleeps, so a wait for a tick reads the clocks this often. */
    private static final long READ_CLOCKS_MS = 10_000;

    // The monitor guards changes of these.
    private volatile long skippedMs;
    /** Null unless the job sleeps. */
    private LongSupplier leftMs;
    private Stopwatch sinceSleep = new Stopwatch();

    /** Returns a function that tells the time since this call. */
    LongSupplier stopwatch() {
        Stopwatch began = new Stopwatch();
        long skippedBeforeMs = skippedMs;
        return () -> began.elapsedMs() + skippedMs - skippedBeforeMs;
    }

    synchronized void sleep(long timeMs) throws InterruptedException {
        LongSupplier sleptMs = stopwatch();
        leftMs = () -> timeMs - sleptMs.getAsLong();
        try {
            for (long restMs = timeMs; restMs > 0; restMs = leftMs.getAsLong()) {
                wait(Math.min(restMs, READ_CLOCKS_MS));
            }
        } finally {
            leftMs = null;
            sinceSleep = new Stopwatch();
        }
    }

    synchronized void skip(long timeMs) {
        skippedMs += timeMs;
        notifyAll();
    }

    /** Whether the job is about to wake, or has been awake for less than {@code limitMs}. */
    synchronized boolean hasWokenWithin(long limitMs) {
        return leftMs != null ? leftMs.getAsLong() <= 0 : sinceSleep.elapsedMs() < limitMs;
    }
}
