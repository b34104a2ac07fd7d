package fencepost;

/** Reports a result that a retry will not get. The first call succeeds, so a test without a retry shows only this. */
final class ResultWarning {
    private ResultWarning() {}

    static void cannotStore(String key, Throwable cause) {
        warn("the work of " + key + " is done, but its result cannot be stored, so later calls fail with the code "
                + "not-kept", cause);
    }

    static void cannotRead(String key, Throwable cause) {
        warn("the result of " + key + " cannot be read back, so later calls may fail with the code not-kept", cause);
    }

    private static void warn(String problem, Throwable cause) {
        String reason = cause instanceof StackOverflowError
                ? "it contains itself, as an entity does whose children point back at it"
                : cause.toString();
        Log.warn(problem + ": " + reason + "; let the work" + placeOfCall() + " return an id or a small record, as in "
                + "\"return new Receipt(order.getId())\", or convert its result yourself, with .gson(yourGson) or "
                + ".jackson(yourMapper) on the client's builder and on OnceKeys");
    }

    /** It is empty on a thread of the client, which stores the outcome of a future. */
    private static String placeOfCall() {
        return StackWalker.getInstance().walk(frames -> frames
                .filter(frame -> !frame.getClassName().matches("(fencepost|java)\\..*"))
                .findFirst()
                .map(frame -> " at " + frame.toStackTraceElement())
                .orElse(""));
    }
}
