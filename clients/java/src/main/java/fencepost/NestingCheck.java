package fencepost;

import com.google.gson.JsonObject;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;

/** Warns once of a thread that waits for its own lock. That is no error, since another thread can close the lease. */
final class NestingCheck {
    private final Set<Hold> holds = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean hasWarned = new AtomicBoolean();

    private record Hold(Thread thread, String name, boolean isPermit) {}

    /** Waits for the lock, and remembers that this thread holds it. */
    Lease await(Acquisition<Lease> acquisition, Options options) throws InterruptedException {
        Thread thread = Thread.currentThread();
        String name = acquisition.endpoint().name();
        JsonObject fields = acquisition.fields();
        Hold hold = new Hold(thread, name, fields.has("permits"));

        // A thread may hold several permits of a semaphore. A reader inside a reader does conflict, because it queues
        // behind any writer that waits for the outer one.
        boolean holdsLock = holds.contains(new Hold(thread, name, false));
        boolean conflicts = holdsLock || !hold.isPermit() && holds.contains(new Hold(thread, name, true));
        if (conflicts && options.waitMs() > 0 && !hasWarned.getAndSet(true)) {
            Log.warn("a call waits for " + name + ", which the same thread holds; "
                    + "this lock is not re-entrant, so pass the lease to that call, or use Fencepost.reentrant");
        }

        return remember(hold, acquisition.await(options).lease());
    }

    /** Remembers that this thread holds the lock of a run or an election. */
    <L extends Lease> L remember(L lease) {
        return remember(new Hold(Thread.currentThread(), lease.name(), false), lease);
    }

    private <L extends Lease> L remember(Hold hold, L lease) {
        holds.add(hold);
        lease.endOfThreadHold.thenRun(() -> holds.remove(hold));
        return lease;
    }
}
