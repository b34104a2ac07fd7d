package fencepost;

import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import java.time.Duration;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/**
 * The options of a call, such as how long to wait and how long the lock outlives a crash. Start with the wait timeout,
 * and add the others as you need them:
 *
 * <pre>{@code
 * Options options = Options.waitAtMost(Duration.ofSeconds(10)).ttl(Duration.ofMinutes(1));
 * }</pre>
 *
 * <p>Each method returns a copy, so you can keep options in a constant and share them between threads. A call throws an
 * {@link InvalidRequestException} if it gets an option that is meant for another kind of call.
 */
public final class Options {
    private final JsonObject fields;
    private final long waitMs;
    private final Consumer<LeaseLostException> lossCallback;
    private final boolean succeedsAfterStop;

    private Options(
            JsonObject fields, long waitMs, Consumer<LeaseLostException> lossCallback, boolean succeedsAfterStop) {
        this.fields = fields;
        this.waitMs = waitMs;
        this.lossCallback = lossCallback;
        this.succeedsAfterStop = succeedsAfterStop;
    }

    /** Returns options that wait for as long as it takes, even through an outage of the store. */
    public static Options waitForever() {
        return new Options(new JsonObject(), Long.MAX_VALUE, null, false);
    }

    /** Returns options that wait for at most this time, after which the call throws a {@link BusyException}. */
    public static Options waitAtMost(Duration limit) {
        return new Options(new JsonObject(), Math.max(0, TimeUnit.MILLISECONDS.convert(limit)), null, false);
    }

    /** Returns options that don't wait, so the call throws a {@link BusyException} if the lock is held. */
    public static Options tryOnce() {
        return waitAtMost(Duration.ZERO);
    }

    /**
     * Sets how long the lock stays held after its last renewal, which is how long others may have to wait after a
     * crash. It doesn't limit your work, because the client keeps renewing the lease. The default is 30 s.
     */
    public Options ttl(Duration ttl) {
        return with("ttl", span(ttl));
    }

    /**
     * Limits how long the lock is held, so that work which hangs cannot block others for ever. When the time is up,
     * the lease is lost. By default there is no limit.
     */
    public Options maxHold(Duration limit) {
        return with("max_hold", span(limit));
    }

    /**
     * Sets a callback for the loss of the lease, which replaces the interrupt of the thread that took the lock. Use it
     * if the work runs on another thread, or needs some other way to stop. It is called on a thread of the client.
     */
    public Options onLoss(Consumer<LeaseLostException> callback) {
        return new Options(fields, waitMs, Objects.requireNonNull(callback), succeedsAfterStop);
    }

    /** Takes the lock as a reader. Any number of readers can hold it together, and a writer waits for all of them. */
    public Options shared() {
        return with("shared", new JsonPrimitive(true));
    }

    /**
     * Treats the lock as a semaphore with {@code of} permits, and takes {@code count} of them. Use it to cap the load
     * on something that your hosts share, such as an API. All callers must pass the same total.
     */
    public Options permits(int count, int of) {
        return with("permits", new JsonPrimitive(count)).with("of", new JsonPrimitive(of));
    }

    /** Sets the priority in an election. Of the waiting candidates, the one with the highest priority leads next. */
    public Options priority(int priority) {
        return with("priority", new JsonPrimitive(priority));
    }

    /** Sets how long {@code once} keeps the result, after which the work can run again. The default is 24 hours. */
    public Options keepFor(Duration time) {
        return with("keep_for", span(time));
    }

    /**
     * Describes the request behind a key of {@code once}, usually by its body. If a later call has the same key but
     * another payload, it fails with the code {@code other-payload} instead of returning a result that doesn't fit.
     */
    public Options payload(String payload) {
        return with("payload", new JsonPrimitive(payload));
    }

    /**
     * Sets the time zone of a schedule, as a region or a fixed offset. The default is that of the JVM, so set it unless
     * all your hosts are in the same zone.
     */
    public Options timeZone(ZoneId zone) {
        ZoneId normalized = zone.normalized();
        if (normalized.equals(ZoneOffset.UTC)) {
            return with("time_zone", new JsonPrimitive("UTC")); // its id can be Z
        }
        // An id such as GMT+08:00 means the opposite in POSIX, so the service takes only +08:00.
        boolean isRegion = ZoneId.getAvailableZoneIds().contains(zone.getId());
        return with("time_zone", new JsonPrimitive((isRegion ? zone : normalized).getId()));
    }

    /** Sets how often a scheduled run is attempted if it fails, counted across all hosts. The default is 1. */
    public Options attempts(int attempts) {
        return with("attempts", new JsonPrimitive(attempts));
    }

    /** Sets the pause before the next attempt of a scheduled run that has failed. The default is 10 s. */
    public Options retryPause(Duration pause) {
        return with("retry_pause", span(pause));
    }

    /**
     * Sets how late a scheduled run may start, for instance after a restart, before the job counts as overdue. The
     * default is 5 minutes, or half the interval if that is less.
     */
    public Options allowedDelay(Duration delay) {
        return with("allowed_delay", span(delay));
    }

    /**
     * Counts a scheduled run as a success if its task returns after the job was closed. By default such a run counts
     * as failed, because the interrupt may have cut it short. Set this only if your task throws when it stops early.
     */
    public Options succeedAfterStop() {
        return new Options(fields, waitMs, lossCallback, true);
    }

    boolean succeedsAfterStop() {
        return succeedsAfterStop;
    }

    Options withWaitMs(long limitMs) {
        return new Options(fields, limitMs, lossCallback, succeedsAfterStop);
    }

    Options with(String field, JsonPrimitive value) {
        JsonObject changed = toFields();
        changed.add(field, value);
        return new Options(changed, waitMs, lossCallback, succeedsAfterStop);
    }

    JsonObject toFields() {
        return fields.deepCopy();
    }

    /** Returns a time that is set. */
    Optional<Long> millis(String field) {
        return Optional.ofNullable(fields.get(field)).map(span -> Long.valueOf(span.getAsString().replace("ms", "")));
    }

    long waitMs() {
        return waitMs;
    }

    /** Returns null if a loss interrupts the holder. */
    Consumer<LeaseLostException> lossCallback() {
        return lossCallback;
    }

    private static JsonPrimitive span(Duration time) {
        return new JsonPrimitive(TimeUnit.MILLISECONDS.convert(time) + "ms");
    }
}
