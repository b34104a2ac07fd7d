package fencepost;

/** The base class of this package's exceptions. Its {@link #code} tells apart the problems without a subclass. */
public class FencepostException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    private final String code;

    FencepostException(String code, String message, Throwable cause) {
        super(Masking.masked(message), cause);
        this.code = code;
    }

    /**
     * Returns the kind of problem, such as {@code busy} or {@code not-kept}. Most kinds come from the service. The
     * client adds {@code unreachable} if no reply came, {@code unexpected} if the reply came from some other server,
     * and {@code closed} if the client has been closed.
     */
    public String code() {
        return code;
    }

    static FencepostException of(String code, String message) {
        return switch (code) {
            case "busy" -> new BusyException(message);
            case "lost" -> new LeaseLostException(message, null);
            case "unreachable", "unavailable", "stopping", "full" -> new UnavailableException(code, message, null);
            case "unauthorized", "forbidden" -> new AccessDeniedException(code, message);
            case "invalid" -> new InvalidRequestException(message);
            default -> new FencepostException(code, message, null);
        };
    }
}
