package fencepost;

import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import java.time.Duration;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.EnumSet;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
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
    private final Set<Flag> flags;
    /** It is not among the fields yet, since only the client has the Gson for it. */
    private final Object payload;
    private final OfFenced ofFenced;

    /** The options that only the client reads. */
    private enum Flag { CHECK_MANUALLY, IN_TRANSACTION, SUCCEED_AFTER_STOP, KEEP_ERROR, OVERTIME }

    /** The options that only {@code fenced} takes. Each can be null. */
    private record OfFenced(HeldLocks lease, TransactionSetup setup) {
        static final OfFenced NONE = new OfFenced(null, null);
    }

    private Options(JsonObject fields, long waitMs, Consumer<LeaseLostException> lossCallback, Set<Flag> flags,
            Object payload, OfFenced ofFenced) {
        this.fields = fields;
        this.waitMs = waitMs;
        this.lossCallback = lossCallback;
        this.flags = flags;
        this.payload = payload;
        this.ofFenced = ofFenced;
    }

    /** Returns options that wait for as long as it takes, even through an outage of the store. */
    public static Options waitForever() {
        return new Options(new JsonObject(), Long.MAX_VALUE, null, Set.of(), null, OfFenced.NONE);
    }

    /** Returns options that wait for at most this time, after which the call throws a {@link BusyException}. */
    public static Options waitAtMost(Duration limit) {
        return waitForever().withWaitMs(Math.max(0, TimeUnit.MILLISECONDS.convert(limit)));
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
     * Limits how long the lock is held, so that work which hangs cannot block others for ever. The lease counts as
     * lost up to 2 s before the time is up, so that the work can stop while it still has the lock. A limit of 5 s
     * interrupts it after 4 s, for example. By default there is no limit.
     */
    public Options maxHold(Duration limit) {
        return with("max_hold", span(limit));
    }

    /**
     * Sets a callback for the loss of the lease, which replaces the interrupt of the thread that took the lock. Use it
     * if the work runs on another thread, or needs some other way to stop. It is called on a thread of the client.
     */
    public Options onLoss(Consumer<LeaseLostException> callback) {
        return new Options(fields, waitMs, Objects.requireNonNull(callback), flags, payload, ofFenced);
    }

    /**
     * Leaves it to your work to notice a loss, by calling {@link Lease#check} just before its commit. Use it for a
     * transaction, so that the caller gets the outcome of the commit whatever happens to the lease after that check.
     *
     * <p>A loss then neither interrupts the thread nor cancels a future, and the release logs it as a warning instead
     * of throwing. <b>So work that neither checks nor sends a fence goes on without the lock, and seems to succeed.</b>
     * A callback of {@link #onLoss} is still called.
     *
     * <p>This option is for {@code lock}, {@code withLock}, {@code several} and {@code reentrant}.
     */
    public Options checkManually() {
        return with(Flag.CHECK_MANUALLY);
    }

    /**
     * Lets a lock end inside a transaction of Spring, and {@code once} also inside {@code fenced} or
     * {@code transactionOnce}. The client otherwise prevents that, because the next holder would read the rows before
     * the commit. Set it if the lock protects none of that transaction's rows, as with a lock around a file, an API
     * call or a {@code REQUIRES_NEW} method.
     */
    public Options inTransaction() {
        return with(Flag.IN_TRANSACTION);
    }

    /**
     * Lets {@link Fencepost#fenced} write under a lease that you already hold, such as a {@link Leadership} or a
     * {@link Run}. The call then takes and releases nothing, so a holder that has been replaced gets no new fence. Each
     * row must name the lock of this lease, which cannot be that of a reader or a permit.
     *
     * <p>Calls under one lease take turns, within their wait timeout, and cannot be nested. A loss interrupts the work
     * as it does elsewhere, but once the commit has begun, the interrupt waits for its outcome.
     */
    public Options lease(Lease lease) {
        return with(new OfFenced(lease.held(), setup()));
    }

    /** Like {@link #lease(Lease)}, for rows that can name any of these locks. */
    public Options lease(Several locks) {
        return with(new OfFenced(locks.held(), setup()));
    }

    /**
     * Sets statements that {@link Fencepost#fenced} runs first in each of its transactions: the one that advances the
     * rows, and that of the work. Use it to choose a tenant, a role or a {@code search_path} with {@code SET LOCAL} or
     * {@code set_config(name, value, true)}. Behind a pooler, a setting of the session would reach other tenants.
     */
    public Options setup(TransactionSetup setup) {
        return with(new OfFenced(lease(), Objects.requireNonNull(setup)));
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

    /**
     * Sets how long {@code once} or {@code transactionOnce} keeps the result, after which the work can run again. It
     * can be 10 ms to 365 days, and the default is 24 hours. {@code transactionOnce} also takes
     * {@code ChronoUnit.FOREVER.getDuration()}, which keeps the key for good.
     */
    public Options keepFor(Duration time) {
        return with("keep_for", span(time));
    }

    /**
     * Describes the request behind a key of {@code once}, usually by its body. If a later call has the same key but
     * another payload, it fails with the code {@code other-payload} instead of returning a result that doesn't fit.
     */
    public Options payload(String payload) {
        return payload((Object) payload);
    }

    /**
     * Like {@link #payload(String)}, for bytes, or for a value that Gson writes as JSON, such as a record or a map. The
     * same JSON is the same payload in every language, whatever the order of its keys. For {@code transactionOnce},
     * that JSON can take 16 MiB, while a string or bytes have no limit.
     */
    public Options payload(Object payload) {
        return new Options(fields, waitMs, lossCallback, flags, Objects.requireNonNull(payload), ofFenced);
    }

    /**
     * Sets the time zone of a schedule, as a region or a fixed offset. The default is that of the JVM, so set it unless
     * all your hosts are in the same zone. Without it, a host refuses a job whose zone gives other ticks.
     */
    public Options timeZone(ZoneId zone) {
        return with("time_zone", nameOf(zone));
    }

    static JsonPrimitive nameOf(ZoneId zone) {
        ZoneId normalized = zone.normalized();
        if (normalized.equals(ZoneOffset.UTC)) {
            return new JsonPrimitive("UTC"); // its id can be Z
        }
        // An id such as GMT+08:00 means the opposite in POSIX, so the service takes only +08:00.
        boolean isRegion = ZoneId.getAvailableZoneIds().contains(zone.getId());
        return new JsonPrimitive((isRegion ? zone : normalized).getId());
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
     * Counts a scheduled run or the work of {@code once} as finished if it returns after an interrupt. Such work may be
     * half done, so by default it counts as failed after a stop by Fencepost, and {@code once} keeps no result after
     * your own interrupt. Set this only if your work throws when it stops early.
     */
    public Options succeedAfterStop() {
        return with(Flag.SUCCEED_AFTER_STOP);
    }

    /**
     * Keeps the text of a scheduled task's exception in the job's history, which otherwise names only its type. Every
     * client of the store can read that text, so leave this out if your exceptions may contain secrets.
     */
    public Options keepError() {
        return with(Flag.KEEP_ERROR);
    }

    boolean keepsError() {
        return flags.contains(Flag.KEEP_ERROR);
    }

    boolean succeedsAfterStop() {
        return flags.contains(Flag.SUCCEED_AFTER_STOP);
    }

    boolean checksManually() {
        return flags.contains(Flag.CHECK_MANUALLY);
    }

    boolean mayEndInTransaction() {
        return flags.contains(Flag.IN_TRANSACTION);
    }

    /** For the calls that act on a loss themselves: they repeat the work, or campaign again. */
    void refuseManualCheck(String call) {
        if (checksManually()) {
            throw new InvalidRequestException(call + " does not take the option checkManually; leave it out, "
                    + "or use onLoss to replace the interrupt");
        }
    }

    void refuseThoseOfFenced() {
        if (ofFenced != OfFenced.NONE) {
            throw new InvalidRequestException("only fenced takes the options lease and setup; leave them out");
        }
    }

    /** Returns the options with which {@code fenced} takes its own locks, whose loss interrupts nothing. */
    Options forLocksOfFenced() {
        return with(OfFenced.NONE).inTransaction().onLoss(lossCallback == null ? loss -> {} : lossCallback);
    }

    /** Returns null if there is none. */
    HeldLocks lease() {
        return ofFenced.lease();
    }

    /** Returns null if there is none. */
    TransactionSetup setup() {
        return ofFenced.setup();
    }

    boolean isExclusive() {
        return !fields.has("shared") && !fields.has("permits");
    }

    /** Whether a holder with these options also has what {@code other} asks for. */
    boolean coversModeOf(Options other) {
        return Objects.equals(fields.get("of"), other.fields.get("of"))
                && (!fields.has("shared") || other.fields.has("shared"));
    }

    /** Such a semaphore lets several holders work at once, so it cannot be what protects a row. */
    boolean admitsOtherPermits() {
        return fields.has("permits") && fields.get("permits").getAsInt() < fields.get("of").getAsInt();
    }

    Options withWaitMs(long limitMs) {
        return new Options(fields, limitMs, lossCallback, flags, payload, ofFenced);
    }

    /** For {@link Several}: a busy lock ends the request at once, so the wait timeout only limits the store's time. */
    Options withoutQueue() {
        return with("queue", new JsonPrimitive(false));
    }

    boolean mayQueue() {
        return !fields.has("queue");
    }

    /** For {@link Several}: its earlier locks have used up the wait timeout, so this one gets a single attempt. */
    Options inOvertime() {
        return withWaitMs(0).with(Flag.OVERTIME);
    }

    boolean isInOvertime() {
        return flags.contains(Flag.OVERTIME);
    }

    Options with(String field, JsonPrimitive value) {
        JsonObject changed = toFields();
        changed.add(field, value);
        return new Options(changed, waitMs, lossCallback, flags, payload, ofFenced);
    }

    JsonObject toFields() {
        return fields.deepCopy();
    }

    /** The milliseconds of {@code FOREVER} don't fit a long, so {@link #span} gives the largest one. */
    boolean keepsForGood() {
        return millis("keep_for").orElse(0L) == Long.MAX_VALUE;
    }

    /** Returns a time that is set. */
    Optional<Long> millis(String field) {
        return Optional.ofNullable(fields.get(field)).map(span -> Long.valueOf(span.getAsString().replace("ms", "")));
    }

    /** Returns null if there is none. */
    Object payload() {
        return payload;
    }

    long waitMs() {
        return waitMs;
    }

    /** Returns null if there is none. */
    Consumer<LeaseLostException> lossCallback() {
        return lossCallback;
    }

    private Options with(Flag flag) {
        Set<Flag> changed = EnumSet.of(flag);
        changed.addAll(flags);
        return new Options(fields, waitMs, lossCallback, changed, payload, ofFenced);
    }

    private Options with(OfFenced changed) {
        return new Options(fields, waitMs, lossCallback, flags, payload, changed);
    }

    private static JsonPrimitive span(Duration time) {
        return new JsonPrimitive(TimeUnit.MILLISECONDS.convert(time) + "ms");
    }
}
