package fencepost;

/**
 * Thrown if a lease has ended before you released it, so that someone else may have held the lock during your work. It
 * doesn't mean that the work was undone, so check what has been written before you repeat it.
 */
public class LeaseLostException extends FencepostException {
    private static final long serialVersionUID = 1L;

    /** For the metrics: the service's reason, or else {@code expired}. */
    final String reason;

    LeaseLostException(String message, Throwable cause) {
        this("lost", message, cause);
    }

    LeaseLostException(String code, String message, Throwable cause) {
        super(code, message, cause);
        this.reason = "expired";
    }

    /** For a loss that the service has reported. {@code reason} is empty if it has named none. */
    LeaseLostException(String message, Throwable cause, String reason) {
        super("lost", message, cause);
        this.reason = reason.isEmpty() ? "expired" : reason;
    }
}
