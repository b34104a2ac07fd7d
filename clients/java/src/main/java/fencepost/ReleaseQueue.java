package fencepost;

import java.util.ArrayDeque;
import java.util.Queue;

/** Lets many releases take turns, such as the repeats of failed ones, so that an outage needs only a few threads. */
final class ReleaseQueue {
    /** Enough for 3,000 releases a second from a store at a distance of 5 ms. */
    private static final int MAX_THREADS = 16;

    private final Queue<Runnable> waiting = new ArrayDeque<>();
    private int threads;

    synchronized void add(Runnable release) {
        if (threads == MAX_THREADS) {
            waiting.add(release);
        } else {
            Background.execute(() -> runFrom(release));
            threads++;
        }
    }

    private void runFrom(Runnable first) {
        for (Runnable release = first; release != null; release = next()) {
            try {
                release.run();
            } catch (RuntimeException | Error error) { // the other leases still need this thread
                Background.execute(() -> Log.error("a request in the background has failed", error));
            }
        }
    }

    private synchronized Runnable next() {
        if (waiting.isEmpty()) {
            threads--;
        }
        return waiting.poll();
    }
}
