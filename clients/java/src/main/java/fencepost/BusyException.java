package fencepost;

import java.util.Optional;

/** Thrown if the wait timeout expires while someone else holds the lock, so the work has not run. */
public final class BusyException extends FencepostException {
    private static final long serialVersionUID = 1L;

    private final String lock;
    private final Holder holder;

    BusyException(String message, String lock, Holder holder) {
        super("busy", message, null);
        this.lock = lock;
        this.holder = holder;
    }

    /** Returns the name of the lock or election that was busy, or the key of {@code once}. */
    public String lock() {
        return lock;
    }

    /** Returns one of the lock's holders. It is empty if the store doesn't know, or the lock was kept for a waiter. */
    public Optional<Holder> holder() {
        return Optional.ofNullable(holder);
    }
}
