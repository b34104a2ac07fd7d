package fencepost;

import fencepost.json.CanonicalJson;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;

/**
 * Several locks that you hold together, and release together by closing this object. Any thread may use or close it.
 *
 * <p>If one of the locks is lost, all count as lost. The client then interrupts the thread that took them, unless you
 * have set {@link Options#onLoss} or {@link Options#checkManually}.
 */
public final class Several implements AutoCloseable {
    /** As in the other languages. */
    static final int MAX_NAMES = 1000;
    /** With less time left, the client tries once, since so short a wait can make a busy lock look like an outage. */
    private static final long MIN_WAIT_MS = 250;
    /** How long a failed call with a wait timeout waits for the release of its locks, as in the service. */
    private static final long RELEASE_WITHIN_MS = 300;
    /** How often {@code close} checks whether a release has given up. */
    private static final long POLL_MS = 500;

    private final Transport transport;
    private final List<String> names;
    private final Options options;
    private final List<Lease> leases = new CopyOnWriteArrayList<>();
    private final LossInterrupt interrupt = new LossInterrupt();
    /** Whether an open transaction takes the release over, as {@link KeptLocks#watch} describes. */
    private volatile BooleanSupplier staysForCommit;

    // The monitor guards these.
    /** While this is false, a loss interrupts the wait for the remaining locks, whatever the options say. */
    private boolean hasAllLocks;
    /** False after the first loss or the release, so that the holder is told at most once. */
    private boolean reportsLoss = true;

    private Several(Transport transport, Collection<String> names, Options options) {
        if (names.isEmpty() || names.size() > MAX_NAMES) {
            throw new InvalidRequestException("several takes 1 to " + MAX_NAMES + " names, but got " + names.size());
        }
        names.forEach(Endpoint::checkName);
        if (new HashSet<>(names).size() < names.size()) {
            throw new InvalidRequestException("the list names a lock twice; name each lock once");
        }
        this.transport = transport;
        // All clients of Fencepost take locks in this order, so no two wait for each other.
        this.names = names.stream().sorted(CanonicalJson.BY_BYTES).toList();
        this.options = options;
    }

    static Several take(Fencepost locks, Transport transport, Collection<String> names, Options options)
            throws InterruptedException {
        Several several = new Several(transport, names, options);
        Several open = locks.kept.reopen(Several.class, several.names, options);
        if (open != null) {
            return open;
        }
        Options each = options.onLoss(several::reportLoss);
        try {
            several.takeAll(locks, each);
            synchronized (several) {
                several.hasAllLocks = true;
            }
            if (options.lossCallback() == null) {
                several.leases.forEach(Lease::workStaysOnThread);
            }
            several.check();
            several.staysForCommit = locks.kept.watch(several, several.held(), options, several::end);
            return several;
        } catch (InterruptedException interrupted) {
            boolean isFromLoss = several.interrupt.isSent();
            LeaseLostException loss = several.end();
            if (isFromLoss && loss != null) {
                throw loss;
            }
            throw interrupted;
        } catch (RuntimeException | Error error) {
            if (options.waitMs() == Long.MAX_VALUE) {
                several.end();
            } else {
                several.endWithin(RELEASE_WITHIN_MS);
            }
            throw error;
        }
    }

    /** Returns the names of the locks, in the order in which the client took them. */
    public List<String> names() {
        return names;
    }

    /**
     * Returns the fencing token of one of the locks.
     *
     * @throws FencepostException if the store issues no fences, since your writes would otherwise go unprotected
     */
    public long fence(String name) {
        if (!names.contains(name)) {
            throw new InvalidRequestException(name + " is not one of these locks");
        }
        return leases.get(0) instanceof CombinedLease all ? all.fence(name) : leases.get(names.indexOf(name)).fence();
    }

    /** Throws a {@link LeaseLostException} unless all the locks are still held. It sends no request. */
    public void check() {
        leases.forEach(Lease::check);
    }

    /** Releases all the locks, and treats a loss or an open transaction as {@link Lease#close} does. */
    @Override
    public void close() {
        LeaseLostException loss = staysForCommit.getAsBoolean() ? null : end();
        if (loss != null && options.checksManually()) {
            Lease.warnOfLoss(loss);
        } else if (loss != null) {
            throw loss;
        }
    }

    HeldLocks held() {
        return new HeldLocks(names, this::fence, leases, interrupt);
    }

    /**
     * Takes free locks with one request. If it has to wait, it takes them one by one, because a service that died
     * during its wait would be the only one to know the locks that it had already got.
     */
    private void takeAll(Fencepost locks, Options each) throws InterruptedException {
        Stopwatch began = new Stopwatch();
        if (names.size() == 1 || !options.isExclusive()) { // the service takes only exclusive locks together
            takeOneByOne(locks, each, began);
            return;
        }
        try {
            // Without a timeout, the service would keep the first locks to itself throughout an outage.
            boolean limitsStore = options.waitMs() > 0 && options.waitMs() != Long.MAX_VALUE;
            leases.add(locks.lockAll(names, limitsStore ? each.withoutQueue() : each.withWaitMs(0)));
        } catch (BusyException | UnavailableException failure) {
            long leftMs = options.waitMs() - began.elapsedMs();
            if (leftMs <= 0) {
                throw failure;
            }
            takeOneByOne(locks, options.waitMs() == Long.MAX_VALUE ? each : each.withWaitMs(leftMs), began);
        }
    }

    private void takeOneByOne(Fencepost locks, Options first, Stopwatch began) throws InterruptedException {
        Options each = first;
        for (String name : names) {
            leases.add(locks.lockOne(name, each));
            if (options.waitMs() > 0 && options.waitMs() != Long.MAX_VALUE) {
                long leftMs = options.waitMs() - began.elapsedMs();
                each = leftMs < MIN_WAIT_MS ? each.inOvertime() : each.withWaitMs(leftMs);
            }
        }
    }

    private void reportLoss(LeaseLostException loss) {
        Consumer<LeaseLostException> callback = options.lossCallback();
        synchronized (this) {
            if (!reportsLoss) {
                return;
            }
            reportsLoss = false;
            if (!hasAllLocks || callback == null && !options.checksManually()) {
                interrupt.send();
                return;
            }
        }
        if (callback != null) {
            callback.accept(loss);
        }
    }

    /** Releases the locks, and returns a loss or null. */
    LeaseLostException end() {
        stopReporting();
        if (leases.size() == 1) {
            return leases.get(0).end();
        }
        AtomicReference<LeaseLostException> firstLoss = new AtomicReference<>();
        CountDownLatch pending = beginReleases(firstLoss);
        // It waits only until one release gives up, since a stalled service would otherwise add up their timeouts.
        boolean isDone;
        do {
            isDone = Uninterruptibly.call(() -> pending.await(POLL_MS, TimeUnit.MILLISECONDS));
        } while (!isDone && !Release.hasGivenUpRecently(transport));
        return firstLoss.get();
    }

    /** Releases the locks, but waits at most {@code limitMs}. Slower releases go on in the background. */
    private void endWithin(long limitMs) {
        stopReporting();
        CountDownLatch pending = beginReleases(new AtomicReference<>());
        Uninterruptibly.call(() -> pending.await(limitMs, TimeUnit.MILLISECONDS));
    }

    private synchronized void stopReporting() {
        reportsLoss = false;
        interrupt.withdraw();
    }

    /** Returns a latch that opens when all the releases have ended. */
    private CountDownLatch beginReleases(AtomicReference<LeaseLostException> firstLoss) {
        CountDownLatch pending = new CountDownLatch(leases.size());
        ReleaseQueue queue = new ReleaseQueue(); // not the client's queue, where repeats of failed releases may wait
        for (Lease lease : leases) {
            if (!lease.stop()) {
                pending.countDown();
                continue;
            }
            LeaseLostException known = lease.poll(); // now, since a lease that runs out in the queue is no loss
            firstLoss.compareAndSet(null, known);
            queue.add(() -> {
                try {
                    firstLoss.compareAndSet(null, lease.releaseStopped(known));
                } finally {
                    pending.countDown();
                }
            });
        }
        return pending;
    }
}
