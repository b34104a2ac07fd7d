package fencepost;

import java.util.List;
import java.util.function.ToLongFunction;

/** What {@code fenced} needs of a {@link Lease} or of {@link Several}. */
record HeldLocks(List<String> names, ToLongFunction<String> fences, List<Lease> leases, LossInterrupt interrupt) {
    /** Returns the fence, if it shuts out all other writers. */
    long fence(String lock) {
        if (!names.contains(lock)) {
            throw new InvalidRequestException("a row names the lock " + lock + ", but the lease is that of "
                    + String.join(", ", names) + ", so the work has not run; protect the row with that lock");
        } else if (!leases.get(0).isExclusive()) {
            throw new InvalidRequestException("others can hold " + lock + " together with this reader or permit, so "
                    + "the work has not run; pass the lease of an exclusive lock");
        }
        return fences.applyAsLong(lock);
    }

    void check() {
        leases.forEach(Lease::check);
    }

    /** Returns a loss that the client knows of, or null. */
    LeaseLostException poll() {
        return leases.stream().map(Lease::poll).filter(loss -> loss != null).findFirst().orElse(null);
    }

    /** Renews all the leases now, and so throws a {@link LeaseLostException} unless the store still has them. */
    void confirm() throws InterruptedException {
        for (Lease lease : leases) {
            lease.confirm();
        }
    }

    boolean isConfirmed() throws InterruptedException {
        try {
            confirm();
            return true;
        } catch (FencepostException mayBeLost) {
            return false;
        }
    }
}
