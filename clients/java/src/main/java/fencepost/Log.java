package fencepost;

import java.lang.System.Logger.Level;

/** The package's log. All lines pass through here, so that none shows a password. */
final class Log {
    private static final System.Logger LOGGER = System.getLogger("fencepost");
    private static final boolean IS_JAVA_UTIL_LOGGING = "java.logging".equals(LOGGER.getClass().getModule().getName());

    private Log() {}

    static void warn(String message) {
        log(Level.WARNING, message, null);
    }

    static void warn(String message, Throwable cause) {
        log(Level.WARNING, message, cause);
    }

    static void error(String message, Throwable cause) {
        log(Level.ERROR, message, cause);
    }

    private static void log(Level level, String message, Throwable cause) {
        // The shutdown hook of java.util.logging removes its handlers, which would hide a run that fails after SIGTERM.
        if (IS_JAVA_UTIL_LOGGING && isShuttingDown()) {
            System.err.println("fencepost " + level + ": " + Masking.masked(message));
            if (cause != null) {
                cause.printStackTrace();
            }
        } else {
            LOGGER.log(level, Masking.masked(message), cause);
        }
    }

    /** The JVM reveals its shutdown only by refusing to change the hooks. */
    private static boolean isShuttingDown() {
        try {
            Runtime.getRuntime().removeShutdownHook(Thread.currentThread());
            return false;
        } catch (IllegalStateException shuttingDown) {
            return true;
        }
    }
}
