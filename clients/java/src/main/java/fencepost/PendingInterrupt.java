package fencepost;

/**
 * Keeps an interrupt that the work has left on a virtual thread away from the statements that follow the work. It would
 * close JDBC's socket there, and so undo work that has returned. The sockets of a platform thread ignore it.
 */
final class PendingInterrupt {
    private boolean isSetAside;

    void setAside() {
        isSetAside |= Background.isVirtual(Thread.currentThread()) && Thread.interrupted();
    }

    void restore() {
        if (isSetAside) {
            Thread.currentThread().interrupt();
        }
    }
}
