package fencepost;

import fencepost.jdbc.Framework;
import fencepost.json.CanonicalJson;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;

// # Design
//
// A lease that meets a transaction may be meant to last until the commit, so only its release shows a mistake. The work
// is done by then, so the release waits for the end of the transaction, as that of a row lock does. That transaction is
// the one that took the lease, if it is still open, since it outlasts any inner one. Otherwise it is the closing one.
//
// Locks that were taken one after the other thereby become nested. So the same lock is handed out again, and a wait
// that could deadlock has a limit. Rejected: refusing every lease in a transaction, which stops correct programs.

/** The locks that the threads of one client have closed, but keep until their transactions end. */
final class KeptLocks {
    private static final long DEADLOCK_TIMEOUT_MS = 10_000;

    /** Null on a thread that keeps none. */
    private final ThreadLocal<List<Hold>> kept = new ThreadLocal<>();

    /** Takes locks that the thread doesn't have. */
    interface Taking<L> {
        L take(Options options) throws InterruptedException;
    }

    /** A {@link Lease} or {@link Several} within one transaction. Only that transaction's thread changes it. */
    private final class Hold implements Framework.Listener {
        private final Thread thread = Thread.currentThread();
        private final Object owner;
        private final HeldLocks locks;
        private final Options options;
        private final Supplier<LeaseLostException> end;
        private boolean isCompleting = Frameworks.get().isCompleting();
        private boolean isKept;

        private Hold(Object owner, HeldLocks locks, Options options, Supplier<LeaseLostException> end) {
            this.owner = owner;
            this.locks = locks;
            this.options = options;
            this.end = end;
        }

        private boolean isInForce() {
            return thread == Thread.currentThread() && (isKept || !isCompleting);
        }

        /** Returns false if the release is due now, to report a loss. */
        private boolean keep() {
            locks.interrupt().postpone();
            if (!isKept && locks.poll() == null && !locks.leases().get(0).isReleased()) {
                if (kept.get() == null) {
                    kept.set(new ArrayList<>());
                }
                kept.get().add(this);
                isKept = true;
            }
            return isKept;
        }

        /** Stops the commit after a loss, since the next holder may have read the old rows. */
        @Override
        public void beforeCommit() {
            LeaseLostException loss = isKept && !options.checksManually() ? locks.poll() : null;
            if (loss != null) {
                throw loss;
            }
        }

        @Override
        public void beforeCompletion() {
            isCompleting = true;
        }

        @Override
        public void afterCompletion() {
            if (isKept) {
                unlist();
                LeaseLostException loss = end.get();
                if (loss != null) {
                    Lease.warnOfLoss(loss);
                }
            }
        }

        private void unlist() {
            isKept = false;
            kept.get().remove(this);
            if (kept.get().isEmpty()) {
                kept.remove();
            }
        }
    }

    /**
     * Call it when {@code owner} has taken these locks, and call the returned function before each release. If that
     * returns true, skip the release: the locks stay held until a transaction ends, which then calls {@code end}.
     */
    BooleanSupplier watch(Object owner, HeldLocks locks, Options options, Supplier<LeaseLostException> end) {
        Supplier<Hold> inOpenTransaction = () -> {
            if (!TransactionCheck.mustOutlast(locks.names().get(0), options)) {
                return null;
            }
            Hold hold = new Hold(owner, locks, options, end);
            Frameworks.get().watch(hold);
            return hold;
        };
        AtomicReference<Hold> latest = new AtomicReference<>(inOpenTransaction.get());
        return () -> {
            Hold hold = latest.get();
            if (hold == null || !hold.isInForce()) {
                hold = inOpenTransaction.get();
                latest.set(hold);
            }
            return hold != null && hold.keep();
        };
    }

    /** Returns the {@code type} that this thread keeps for just these locks, which is then open again, or else null. */
    <L> L reopen(Class<L> type, List<String> names, Options options) {
        for (Hold hold : kept.get() == null ? List.<Hold>of() : kept.get()) {
            boolean isSame = type.isInstance(hold.owner) && hold.locks.names().equals(names);
            if (isSame && hold.options.coversModeOf(options) && !options.mayEndInTransaction()) {
                hold.locks.check();
                hold.unlist();
                hold.locks.interrupt().resume();
                return type.cast(hold.owner);
            }
        }
        return null;
    }

    /**
     * Takes further locks, whose names are sorted. Waits in ascending order cannot form a cycle, so the wait has a
     * limit only if this thread keeps a lock with a later name.
     */
    <L> L take(List<String> names, Options options, Taking<L> taking) throws InterruptedException {
        releaseAfterEnd();
        List<String> mine = kept.get() == null
                ? List.of()
                : kept.get().stream().flatMap(hold -> hold.locks.names().stream()).toList();
        if (!Collections.disjoint(mine, names)) {
            throw new InvalidRequestException("this thread keeps " + mine.stream().filter(names::contains).toList()
                    + " until its transaction ends, so this call would wait for itself; take the lock in the "
                    + "same way each time, or add .inTransaction() to the Options of the earlier call");
        }
        String later = mine.stream().filter(name -> CanonicalJson.BY_BYTES.compare(name, names.get(0)) > 0)
                .findFirst().orElse(null);
        if (later == null || options.waitMs() <= DEADLOCK_TIMEOUT_MS) {
            return taking.take(options);
        }
        try {
            return taking.take(options.withWaitMs(DEADLOCK_TIMEOUT_MS));
        } catch (BusyException busy) {
            throw new BusyException(busy.lock() + " is still held after 10 s, which may be a deadlock, because this "
                    + "thread keeps " + later + " until its transaction ends; take a transaction's locks in the "
                    + "order of their names, or together with several", busy.lock(), busy.holder().orElse(null));
        }
    }

    /** A callback such as afterCommit can run before our release. A refusal there would fail committed work. */
    private void releaseAfterEnd() {
        for (Hold hold : kept.get() == null ? List.<Hold>of() : List.copyOf(kept.get())) {
            if (hold.isCompleting && !Frameworks.get().isInTransaction()) {
                hold.afterCompletion();
            }
        }
    }
}
