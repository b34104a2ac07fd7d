package fencepost;

import java.lang.System.Logger.Level;

/** The package's log. All lines pass through here, so that none shows a password. */
final class Log {
    private static final System.Logger LOGGER = System.getLogger("fencepost");

    private Log() {}

    static void warn(String message) {
        LOGGER.log(Level.WARNING, Masking.masked(message));
    }

    static void warn(String message, Throwable cause) {
        LOGGER.log(Level.WARNING, Masking.masked(message), cause);
    }

    static void error(String message, Throwable cause) {
        LOGGER.log(Level.ERROR, Masking.masked(message), cause);
    }
}
