package fencepost;

/**
 * Thrown if the connection has failed during the commit of a fenced transaction, which may or may not have taken
 * effect. Look at your data before you repeat the work.
 */
public final class CommitUnknownException extends FencepostException {
    private static final long serialVersionUID = 1L;

    CommitUnknownException(Throwable cause) {
        super("commit-unknown", "the connection failed during the commit (" + cause.getMessage() + "), so the work may "
                + "or may not be committed; look at your data before you repeat it", cause);
    }
}
