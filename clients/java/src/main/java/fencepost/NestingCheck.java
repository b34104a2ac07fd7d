package fencepost;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;

/** Warns once of a thread that waits for its own lock. That is no error, since another thread can close the lease. */
final class NestingCheck {
    private final Set<Hold> holds = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean hasWarned = new AtomicBoolean();

    private record Hold(Thread thread, String name, boolean isPermit) {
        // A record's own two methods generate dozens of classes at their first call, which delays the first lock.
        @Override
        public boolean equals(Object other) {
            return other instanceof Hold hold && hold.thread == thread && hold.name.equals(name)
                    && hold.isPermit == isPermit;
        }

        @Override
        public int hashCode() {
            return 31 * thread.hashCode() + name.hashCode();
        }
    }

    /** Waits for the locks, and remembers that this thread holds them. */
    Lease await(List<String> names, Acquisition<Lease> acquisition, Options options) throws InterruptedException {
        Thread thread = Thread.currentThread();
        boolean isPermit = acquisition.fields().has("permits");
        List<Hold> wanted = new ArrayList<>();
        for (String name : names) {
            // A thread may hold several permits of a semaphore. A reader inside a reader does conflict, because it
            // queues behind any writer that waits for the outer one.
            boolean holdsLock = holds.contains(new Hold(thread, name, false));
            boolean conflicts = holdsLock || !isPermit && holds.contains(new Hold(thread, name, true));
            if (conflicts && options.waitMs() > 0 && !hasWarned.getAndSet(true)) {
                Log.warn("a call waits for " + name + ", which the same thread holds; "
                        + "this lock is not re-entrant, so pass the lease to that call, or use Fencepost.reentrant; "
                        + "fenced takes its own locks, so remove the lock around it, or name all rows in one call, "
                        + "or give it the lease with Options.lease");
            }
            wanted.add(new Hold(thread, name, isPermit));
        }
        return remember(wanted, acquisition.await(options).lease());
    }

    /** Remembers that this thread holds the lock of a run or an election. */
    <L extends Lease> L remember(L lease) {
        return remember(List.of(new Hold(Thread.currentThread(), lease.name(), false)), lease);
    }

    private <L extends Lease> L remember(List<Hold> taken, L lease) {
        holds.addAll(taken);
        lease.endOfThreadHold.thenRun(() -> taken.forEach(holds::remove));
        return lease;
    }
}
