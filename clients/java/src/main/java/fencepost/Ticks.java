package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.Transport.Reply;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;

/** The rounds of a scheduled job: sleep until a tick may need this host, ask the service whether to run, and run. */
final class Ticks implements Job.Rounds<Run> {
    /** Timers stand still while the machine sleeps, so a wait for a tick reads the clocks this often. */
    private static final long READ_CLOCKS_MS = 10_000;
    /** The pause before the client asks again for a tick that it did not get to run. */
    private static final long ASK_AGAIN_MS = 1000;
    /** After its own failed run, a host asks this long after each tick, but at most a quarter of the interval. */
    private static final long YIELD_MS = 1000;

    private final Acquisition<Run> begin;
    private final Options options;
    private final Task<? super Run> task;
    private final Stopwatch started = new Stopwatch();
    /** The last warning from each source. The service repeats them at each tick. */
    private final Map<String, String> warnings = new HashMap<>();
    /** The latest tick for which {@code begin} has answered. */
    private long handled = Long.MIN_VALUE;
    /** The tick for which the job calls {@code begin} now. */
    private long awaited = Long.MIN_VALUE;
    /** Null before this host's first run. */
    private Stopwatch sinceRun;
    /** Whether this host's latest run has failed. Otherwise a broken host with an early timer would get every tick. */
    private boolean yields;
    /** Whether it has failed since the last reply to {@code next}. */
    private boolean hasJustFailed;

    Ticks(Acquisition<Run> begin, Options options, Task<? super Run> task) {
        this.begin = begin;
        this.options = options;
        this.task = task;
    }

    /** Asks for the next tick. The service reads the schedule, and its clock decides. */
    Reply askForNext() throws InterruptedException {
        Endpoint job = begin.endpoint();
        JsonObject fields = options.toFields();
        Reply reply = job.failOver(() -> job.post("next", fields, Transport.TIMEOUT_MS));
        warnOnce("next", reply.body().get("warning"));
        return reply;
    }

    @Override
    public Run acquire() throws InterruptedException {
        sleepUntilDue();
        try {
            return begin();
        } catch (UnavailableException error) {
            if (!Acquisition.isLateGrant(error)) {
                throw error;
            }
            // If this process was paused beyond the TTL, it has given its attempt back, and the tick still needs a run.
            return begin();
        }
    }

    @Override
    public boolean run(Run run, BooleanSupplier isStopped) throws Exception {
        hasJustFailed = true;
        yields = true;
        try {
            run.run(lease -> {
                run.perform(task, options, isStopped);
                return null;
            });
        } finally {
            sinceRun = new Stopwatch();
        }
        hasJustFailed = false;
        yields = false;
        return true;
    }

    /** Returns at the next tick, or at once if the latest one has begun or was missed. */
    private void sleepUntilDue() throws InterruptedException {
        while (true) {
            // A service before 0.1.4 sends only the next tick and the time until then.
            JsonObject next = askForNext().body();
            long latest = number(next, "latest_tick_unix_ms", Long.MIN_VALUE);
            long elapsedMs = number(next, "elapsed_ms", Long.MAX_VALUE);
            long remainingMs = next.get("remaining_ms").getAsLong();
            long yieldMs = yields ? Math.min(YIELD_MS, elapsedMs / 4 + remainingMs / 4) : 0;
            boolean isNew = latest > handled;
            boolean isBeforeStart = elapsedMs > started.elapsedMs();
            if (isNew && isBeforeStart) {
                warnOnce("missed", next.get("missed"));
            }
            // A service before 0.1.4 tells only in `begin` whether a failed run gets another attempt.
            boolean triesAgain = hasJustFailed && !isNew && (isSet(next, "joinable") || !next.has("joinable"));
            hasJustFailed = false;
            if (triesAgain) {
                return;
            }
            if (isSet(next, "joinable") || isNew && (isBeforeStart ? isSet(next, "catch_up") : isStillDue(elapsedMs))) {
                sleep(isNew ? yieldMs - elapsedMs : ASK_AGAIN_MS);
                awaited = latest;
                return;
            }
            long recheckMs = number(next, "recheck_ms", -1);
            if (recheckMs < 0) {
                sleep(remainingMs + yieldMs);
                awaited = next.get("tick_unix_ms").getAsLong();
                return;
            }
            sleep(recheckMs);
        }
    }

    /** Whether a tick came during an outage, or during this host's own run and within the wait timeout of its end. */
    private boolean isStillDue(long elapsedMs) {
        long waitedMs = sinceRun == null ? 0 : elapsedMs - sinceRun.elapsedMs();
        return waitedMs <= options.waitMs();
    }

    private Run begin() throws InterruptedException {
        try {
            Acquisition.Result<Run> begun = begin.await(options);
            warnOnce("begin", begun.reply().body().get("warning"));
            handled = Math.max(handled, number(begun.reply().body(), "tick_unix_ms", awaited));
            return begun.lease();
        } catch (BusyException busy) {
            handled = Math.max(handled, awaited);
            throw busy;
        }
    }

    private void warnOnce(String source, JsonElement field) {
        String warning = field instanceof JsonPrimitive text ? text.getAsString() : null;
        if (warning != null && !warnings.containsValue(warning)) {
            warnings.put(source, warning);
            Log.warn(warning);
        }
    }

    private static boolean isSet(JsonObject object, String field) {
        return object.get(field) instanceof JsonPrimitive value && value.getAsBoolean();
    }

    private static long number(JsonObject object, String field, long otherwise) {
        return object.get(field) instanceof JsonPrimitive value ? value.getAsLong() : otherwise;
    }

    private static void sleep(long timeMs) throws InterruptedException {
        for (Stopwatch began = new Stopwatch(); began.elapsedMs() < timeMs; ) {
            TimeUnit.MILLISECONDS.sleep(Math.min(timeMs - began.elapsedMs(), READ_CLOCKS_MS));
        }
    }
}
