package fencepost;

import java.util.OptionalInt;
import java.util.stream.Stream;

/** The base class of this package's exceptions. Its {@link #code} tells apart the problems without a subclass. */
public class FencepostException extends RuntimeException {
    private static final long serialVersionUID = 1L;
    /** Causes can form a cycle. */
    private static final int MAX_CAUSES = 100;

    private final String code;
    /** Zero if there is none. */
    private volatile int httpStatus;

    FencepostException(String code, String message, Throwable cause) {
        super(Masking.masked(message), cause);
        this.code = code;
    }

    /**
     * Returns the kind of problem, such as {@code busy} or {@code not-kept}. Most kinds come from the service. The
     * client adds {@code unreachable} if no reply came, {@code outdated} if the service is older than the client,
     * {@code unexpected} if the reply came from some other server, and {@code closed} if the client has been closed.
     */
    public String code() {
        return code;
    }

    /**
     * Returns what a web service should answer if {@link Fencepost#once} has failed: 400 for an invalid key, 409 while
     * another call does the work, 410 if its result was not kept, 413 for a payload that is too large, 422 for another
     * payload, and 503 after an outage or a loss. It is empty for all other exceptions, including those that come out
     * of your work, so a busy lock in there is not mistaken for a request in progress.
     */
    public OptionalInt httpStatus() {
        return httpStatus == 0 ? OptionalInt.empty() : OptionalInt.of(httpStatus);
    }

    /** For an exception of {@code once} about its own key or store. The values are those of Rust's refusals. */
    FencepostException withHttpStatus() {
        httpStatus = switch (code) {
            // A wrong option is the program's fault, and not that of its client.
            case "invalid" -> this instanceof InvalidRequestException invalid && invalid.isAboutName ? 400 : 0;
            case "busy" -> 409;
            case "not-kept" -> 410;
            case "too-large" -> 413;
            case "other-payload" -> 422;
            case "closed", "lost", "repeated" -> 503; // a retry with the same key gets the result or does the work
            default -> this instanceof UnavailableException ? 503 : 0;
        };
        return this;
    }

    /** For what the work of {@code once} has thrown. Spring also passes causes to its exception handlers. */
    static void clearHttpStatus(Throwable thrown) {
        Stream.iterate(thrown, each -> each != null, Throwable::getCause).limit(MAX_CAUSES).forEach(each -> {
            if (each instanceof FencepostException nested) {
                nested.httpStatus = 0;
            }
        });
    }

    static FencepostException of(String code, String message) {
        return switch (code) {
            case "lost" -> new LeaseLostException(message, null);
            case "unreachable", "unavailable", "stopping", "full", "outdated" ->
                    new UnavailableException(code, message, null);
            case "unauthorized", "forbidden" -> new AccessDeniedException(code, message);
            case "invalid" -> new InvalidRequestException(message);
            default -> new FencepostException(code, message, null);
        };
    }
}
