package fencepost;

import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.Set;

/** Lets the renewals of one client take turns, so that leases which are due together share threads and sockets. */
final class RenewalQueue {
    /** Enough for 3,000 renewals a second from a store at a distance of 5 ms. */
    private static final int MAX_THREADS = 16;

    private final Set<Runnable> waiting = new LinkedHashSet<>();
    private int threads;

    /** Returns whether the renewal has to wait. It then runs at its turn, unless it has been removed. */
    synchronized boolean add(Runnable renewal) {
        if (threads == MAX_THREADS) {
            waiting.add(renewal);
            return true;
        }
        Background.execute(() -> runFrom(renewal));
        threads++;
        return false;
    }

    /** Returns whether the renewal was still waiting. */
    synchronized boolean remove(Runnable renewal) {
        return waiting.remove(renewal);
    }

    private void runFrom(Runnable first) {
        for (Runnable renewal = first; renewal != null; renewal = next()) {
            try {
                renewal.run();
            } catch (RuntimeException | Error error) { // the other leases still need this thread
                Background.execute(() -> Log.error("a request in the background has failed", error));
            }
        }
    }

    private synchronized Runnable next() {
        Iterator<Runnable> oldest = waiting.iterator();
        if (!oldest.hasNext()) {
            threads--;
            return null;
        }
        Runnable renewal = oldest.next();
        oldest.remove();
        return renewal;
    }
}
