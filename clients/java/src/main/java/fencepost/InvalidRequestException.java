package fencepost;

/** Thrown if a name, a URL or an option is not valid. Repeating the same call will not help. */
public final class InvalidRequestException extends FencepostException {
    private static final long serialVersionUID = 1L;

    /** Whether it is the name or the key that is not valid. */
    final boolean isAboutName;

    InvalidRequestException(String message) {
        this(message, null);
    }

    InvalidRequestException(String message, Throwable cause) {
        this(message, cause, false);
    }

    private InvalidRequestException(String message, Throwable cause, boolean isAboutName) {
        super("invalid", message, cause);
        this.isAboutName = isAboutName;
    }

    static InvalidRequestException aboutName(String message) {
        return new InvalidRequestException(message, null, true);
    }
}
