package fencepost;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongSupplier;

/**
 * Follows the time of a store, which a test can move if that store is in memory. The clocks of the JVM stay as they
 * are, because its other clients may use real stores.
 */
final class StoreClock {
    /** How far the store is ahead. It grows before the store moves, so a wait that the move ends already counts it. */
    final AtomicLong skippedMs = new AtomicLong();
    final Set<JobTimer> timers = ConcurrentHashMap.newKeySet();
    /** The open clients of a store in memory. It is empty for any other store. */
    final Set<Activities> clients = ConcurrentHashMap.newKeySet();
    /** Since when each report of a loss has been on its way to its holder. */
    final Set<Stopwatch> lossReports = ConcurrentHashMap.newKeySet();

    /** Tells a holder of its loss in the background, and lets a test wait for that. */
    void reportLoss(Runnable report) {
        Stopwatch began = new Stopwatch();
        lossReports.add(began);
        Background.execute(() -> {
            try {
                report.run();
            } finally {
                lossReports.remove(began);
            }
        });
    }

    /** Returns a function that tells the store's time since this call. */
    LongSupplier stopwatch() {
        Stopwatch began = new Stopwatch();
        long skippedBeforeMs = skippedMs.get();
        return () -> began.elapsedMs() + skippedMs.get() - skippedBeforeMs;
    }
}
