package fencepost;

/** Thrown if a name, a URL or an option is not valid. Repeating the same call will not help. */
public final class InvalidRequestException extends FencepostException {
    private static final long serialVersionUID = 1L;

    /** Whether it is the name or the key that is not valid. */
    final boolean isAboutName;

    InvalidRequestException(String message) {
        this(message, false);
    }

    private InvalidRequestException(String message, boolean isAboutName) {
        super("invalid", message, null);
        this.isAboutName = isAboutName;
    }

    static InvalidRequestException aboutName(String message) {
        return new InvalidRequestException(message, true);
    }
}
