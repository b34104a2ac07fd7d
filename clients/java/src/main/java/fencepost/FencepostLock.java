package fencepost;

import com.google.gson.JsonObject;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A re-entrant {@link Lock} that excludes threads on all your hosts. Use it where code expects that interface, or where
 * a method may run inside another one that holds the same lock.
 *
 * <pre>{@code
 * FencepostLock lock = locks.reentrant("orders/1001");
 * lock.lock();
 * try {
 *     ship(lock.lease().fence());
 * } finally {
 *     lock.unlock();
 * }
 * }</pre>
 *
 * <p>The client counts holds by thread and name, so it doesn't matter whether you keep this object or ask
 * {@link Fencepost#reentrant} for it each time. The options of the outermost hold apply until that hold ends. The task
 * of {@link Fencepost#schedule} or {@link Fencepost#lead} can enter the lock that has its job's name. The job is then
 * the outermost holder, so only the task's end releases that lock.
 *
 * <p>Unlike a lock inside one JVM, this lock can be lost, for example when the store stays unreachable. The client then
 * interrupts the thread, unless you have set {@link Options#onLoss}. From then on, {@link #unlock} and any attempt to
 * re-enter throw a {@link LeaseLostException}, until the thread has given up all its holds. With
 * {@link Options#checkManually}, there is no interrupt, and {@code unlock} doesn't report the loss by an exception.
 */
public final class FencepostLock implements Lock {
    // The modes of a hold, in the words of the error message.
    private static final String EXCLUSIVE = "exclusively";
    private static final String SHARED = "as a reader";

    private final Fencepost locks;
    private final Map<Key, Hold> holds;
    private final String name;
    private final Options options;

    record Key(Thread thread, String name) {
        // A record's own two methods generate dozens of classes at their first call, which delays the first lock.
        @Override
        public boolean equals(Object other) {
            return other instanceof Key key && key.thread == thread && key.name.equals(name);
        }

        @Override
        public int hashCode() {
            return 31 * thread.hashCode() + name.hashCode();
        }
    }

    /** Only the thread of its key uses it. */
    static final class Hold {
        private final Lease lease;
        private final String mode;
        /** The calls of {@code unlock} that are due. */
        private int count;
        /** Whether the lease is a run or a lead, which its job releases. */
        private boolean belongsToJob;

        private Hold(Lease lease, String mode) {
            this.lease = lease;
            this.mode = mode;
        }

        private void addToCount(int change) {
            count += change;
            lease.isEnteredByTask = belongsToJob && count > 0;
        }
    }

    FencepostLock(Fencepost locks, Map<Key, Hold> holds, String name, Options options) {
        this.locks = locks;
        this.holds = holds;
        this.name = Objects.requireNonNull(name);
        this.options = Objects.requireNonNull(options);
    }

    /** Runs a job's task, which can enter the lock of {@code lease} meanwhile. */
    static <L extends Lease> void runAsHolder(Map<Key, Hold> holds, L lease, Task<? super L> task) throws Exception {
        Key key = new Key(Thread.currentThread(), lease.name());
        Hold hold = new Hold(lease, EXCLUSIVE);
        hold.belongsToJob = true;
        holds.put(key, hold);
        try {
            task.run(lease);
        } finally {
            lease.isEnteredByTask = false;
            holds.remove(key, hold);
        }
    }

    /**
     * Waits for the lock. An interrupt doesn't end the wait, but it sends the thread to the back of the queue, and is
     * still set when this method returns.
     *
     * @throws BusyException if the options have a wait timeout, and it has expired
     */
    @Override
    public void lock() {
        Stopwatch began = new Stopwatch();
        boolean hasLimit = options.waitMs() != Long.MAX_VALUE;
        despiteInterrupts(() -> enter(options.waitMs() - (hasLimit ? began.elapsedMs() : 0)));
    }

    /**
     * Waits for the lock, unless the thread is interrupted.
     *
     * @throws BusyException if the options have a wait timeout, and it has expired
     */
    @Override
    public void lockInterruptibly() throws InterruptedException {
        enter(options.waitMs());
    }

    /**
     * Takes the lock if it is free, and returns whether it was.
     *
     * @throws UnavailableException if the store is unreachable, so that nobody can tell whether the lock is free
     */
    @Override
    public boolean tryLock() {
        return despiteInterrupts(() -> tryLock(0, TimeUnit.MILLISECONDS));
    }

    /**
     * Waits for the lock for at most this time, whatever wait timeout the options have, and returns whether it got it.
     *
     * @throws UnavailableException if the store is unreachable, so that nobody can tell whether the lock is free
     */
    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        try {
            enter(unit.toMillis(time));
            return true;
        } catch (BusyException busy) {
            return false;
        }
    }

    /**
     * Gives up one hold, and if that was the last one, releases the lock as {@link Lease#close} does.
     *
     * @throws LeaseLostException if the lease was lost; the hold has ended all the same
     * @throws IllegalMonitorStateException if this thread has no hold of its own left
     */
    @Override
    public void unlock() {
        Hold hold = ownHold();
        hold.addToCount(-1);
        if (hold.count == 0 && !hold.belongsToJob) {
            holds.remove(key());
            hold.lease.close();
        } else if (!hold.lease.isCheckedManually()) {
            hold.lease.check();
        }
    }

    /**
     * Returns the lease under which this thread holds the lock, for its {@link Lease#fence} and {@link Lease#check}.
     * Don't close it, since {@link #unlock} does that.
     *
     * @throws IllegalMonitorStateException if this thread does not hold the lock
     */
    public Lease lease() {
        return ownHold().lease;
    }

    /**
     * Returns whether this thread still has to call {@link #unlock}. That stays true after a loss, so call
     * {@code lease().check()} to learn whether the lock still protects you.
     */
    public boolean isHeldByCurrentThread() {
        Hold hold = holds.get(key());
        return hold != null && hold.count > 0;
    }

    /**
     * Asks the store whether anybody holds the lock, on any host. Use it only for display, such as on a status page,
     * because the answer can be out of date when it arrives. To decide whether to work, call {@link #tryLock()}.
     *
     * @throws UnavailableException if the store is unreachable
     */
    public boolean isLocked() {
        return Uninterruptibly.call(() -> !locks.holders(name).isEmpty());
    }

    /** Always throws an {@link UnsupportedOperationException}, because Fencepost has no distributed conditions. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a lock of Fencepost has no conditions");
    }

    /** An interrupted attempt may still be granted, and until its release, the next one would find the lock busy. */
    private static <T> T despiteInterrupts(Uninterruptibly.Call<T> attempt) {
        return Uninterruptibly.call(() -> {
            try {
                return attempt.run();
            } catch (InterruptedException interrupted) {
                Background.awaitCancellations();
                throw interrupted;
            }
        });
    }

    private Hold enter(long waitMs) throws InterruptedException {
        Hold hold = holds.get(key());
        if (hold != null && hold.count == 0 && hold.lease.isReleased()) {
            hold = null; // the task has closed its own run or leadership, so it takes the lock as anybody does
        } else if (hold != null) {
            hold.lease.check();
        }
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }

        String mode = mode();
        if (hold == null) {
            hold = new Hold(locks.lock(name, options.withWaitMs(Math.max(0, waitMs))), mode);
            holds.put(key(), hold);
        }
        boolean coversMode = hold.mode.equals(mode) || hold.mode.equals(EXCLUSIVE) && mode.equals(SHARED);
        if (!coversMode) {
            // Counting this hold would let a writer in beside other readers, and waiting would never end.
            throw new InvalidRequestException("this thread holds " + name + " " + hold.mode
                    + ", so it cannot also take it " + mode + "; unlock it first");
        }
        hold.addToCount(1);
        return hold;
    }

    private String mode() {
        JsonObject fields = options.toFields();
        if (fields.has("permits")) {
            return "with " + fields.get("permits") + " of " + fields.get("of") + " permits";
        }
        return fields.has("shared") ? SHARED : EXCLUSIVE;
    }

    private Hold ownHold() {
        Hold hold = holds.get(key());
        if (hold == null) {
            throw new IllegalMonitorStateException(Masking.masked("this thread does not hold " + name));
        }
        if (hold.count == 0) {
            throw new IllegalMonitorStateException(
                    Masking.masked("this thread holds " + name + " only through its job; call lock first"));
        }
        return hold;
    }

    private Key key() {
        return new Key(Thread.currentThread(), name);
    }
}
