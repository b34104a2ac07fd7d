package fencepost;

/**
 * Thrown if the holder of a fenced transaction has lost its lock. Nothing was committed, so you can repeat the call,
 * but not under the same {@link Options#lease(Lease) lease}. The code is {@code stale} if the check of a row has found
 * the loss, and {@code lost} if the client knew it already.
 */
public final class StaleException extends LeaseLostException {
    private static final long serialVersionUID = 1L;

    /** {@code reason} may be the message of a loss, whose advice no longer applies. */
    StaleException(String code, String reason, String advice, Throwable cause) {
        super(code, reason.replaceFirst("(?s)(; stop the work|\n).*", "") + "; nothing was committed, so " + advice,
                cause);
    }
}
