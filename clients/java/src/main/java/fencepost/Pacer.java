package fencepost;

import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Spreads a burst of HTTP requests out. Thousands at once would each open a connection, and a renewal would then wait
 * behind them all until its lease is lost (R1). A fixed limit on connections would not do, since waiters keep theirs.
 */
final class Pacer {
    /** At most this many requests are young at a time. Most end while they are, and pass their connection on. */
    private static final int MAX_YOUNG = 100;
    /**
     * A request is young for this long, after which it probably waits for a lock. With a shorter time, slow replies
     * would count as waits, and an overloaded service would get ever more connections.
     */
    private static final long YOUNG_MS = 200;

    private final Semaphore room = new Semaphore(MAX_YOUNG, true);

    /** Waits until there is room for a request. Run the result when that has ended. */
    Runnable enter() throws InterruptedException {
        room.acquire();
        AtomicBoolean isYoung = new AtomicBoolean(true);
        Runnable makeRoom = () -> {
            if (isYoung.getAndSet(false)) {
                room.release();
            }
        };
        Future<?> timer = Background.schedule(YOUNG_MS, makeRoom);
        return () -> {
            timer.cancel(false);
            makeRoom.run();
        };
    }
}
