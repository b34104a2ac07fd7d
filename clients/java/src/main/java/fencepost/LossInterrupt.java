package fencepost;

/** Interrupts the holder of a lease at its loss, once. */
final class LossInterrupt {
    private final Thread holder = Thread.currentThread();
    private volatile boolean isDue;

    // The monitor guards these.
    private boolean isSent;
    private boolean isWithdrawn;
    private boolean isPostponed;

    boolean isHolder() {
        return Thread.currentThread() == holder;
    }

    /**
     * Never blocks. If the holder is in a call of a {@code FileChannel}, {@code Thread.interrupt} waits until that
     * returns, which a stalled disk can delay for ever. So no thread that other leases need may call it.
     */
    void request(StoreClock clock) {
        isDue = true;
        clock.reportLoss(this::send);
    }

    /** Makes sure that a holder which has learnt of the loss itself gets no interrupt at some later time. */
    void sendIfHolder() {
        if (isDue && isHolder()) {
            send();
        }
    }

    /** On the holder's thread, clears the interrupt, and prevents one that is still on its way. */
    void withdraw() {
        if (isHolder()) {
            synchronized (this) {
                if (isSent && !isWithdrawn) {
                    Thread.interrupted();
                }
                isWithdrawn = true;
            }
        }
    }

    /** On the holder's thread, holds the interrupt back until {@link #resume}. */
    synchronized void postpone() {
        isPostponed |= isHolder();
    }

    synchronized void resume() {
        isPostponed &= !isHolder();
        sendIfHolder();
    }

    synchronized boolean isSent() {
        return isSent;
    }

    /** Like {@link #request}, for a thread that may block. */
    synchronized void send() {
        isDue = true;
        if (!isSent && !isWithdrawn && !isPostponed) {
            isSent = true;
            Stops.interrupt(holder);
        }
    }
}
