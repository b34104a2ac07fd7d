package fencepost;

/** Thrown if the service or its store is unreachable, stopping, full or too old. A later attempt may succeed. */
public final class UnavailableException extends FencepostException {
    private static final long serialVersionUID = 1L;

    UnavailableException(String code, String message, Throwable cause) {
        super(code, message, cause);
    }

    /** Whether the service has replied, and named its store's problem. */
    boolean isFromStore() {
        return code().equals("unavailable");
    }
}
