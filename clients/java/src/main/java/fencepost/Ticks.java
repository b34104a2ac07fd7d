package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.Decision.LastRun;
import fencepost.Transport.Reply;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;

/** The rounds of a scheduled job: sleep until a tick may need this host, ask the service whether to run, and run. */
final class Ticks implements Job.Rounds<Run> {
    /** Timers stand still while the machine sleeps, so a wait for a tick reads the clocks this often. */
    private static final long READ_CLOCKS_MS = 10_000;

    private final Acquisition<Run> acquisition;
    private final Options options;
    private final Task<? super Run> task;
    private final Stopwatch started = new Stopwatch();
    /** The last warning from each source. The service repeats them at each tick. */
    private final Map<String, String> warnings = new HashMap<>();
    /** The latest tick for which {@code begin} has answered. */
    private long handledTick = Long.MIN_VALUE;
    /** The tick for which the job calls {@code begin} now. */
    private long awaitedTick = Long.MIN_VALUE;
    /** Null before this host's first run. */
    private Stopwatch sinceRun;
    private LastRun lastRun = LastRun.NONE;
    /** Until the service has accepted the job, it refuses what it would later only warn of. */
    private boolean isAccepted;

    Ticks(Acquisition<Run> acquisition, Options options, Task<? super Run> task) {
        this.acquisition = acquisition;
        this.options = options;
        this.task = task;
    }

    /** Asks for the next tick. The service reads the schedule, and its clock decides. */
    Reply askForNext() throws InterruptedException {
        Endpoint job = acquisition.endpoint();
        JsonObject fields = options.toFields();
        fields.addProperty("strict", !isAccepted);
        Reply reply = job.failOver(() -> job.post("next", fields, Transport.TIMEOUT_MS));
        isAccepted = true;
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
        lastRun = LastRun.JUST_FAILED; // unless it gets to the end
        try {
            run.run(lease -> {
                run.perform(task, options, isStopped);
                return null;
            });
        } finally {
            sinceRun = new Stopwatch();
        }
        lastRun = LastRun.SUCCEEDED;
        return true;
    }

    /** Returns at the next tick, or at once if the latest one has begun or was missed. */
    private void sleepUntilDue() throws InterruptedException {
        while (true) {
            Decision.Next next = new Decision.Next(askForNext().body());
            long sinceRunMs = sinceRun == null ? 0 : sinceRun.elapsedMs();
            Decision.Host host =
                    new Decision.Host(handledTick, started.elapsedMs(), lastRun, sinceRunMs, options.waitMs());
            if (Decision.arrivalOf(next, host) == Decision.Arrival.AFTER) {
                warnOnce("missed", next.reply().get("missed"));
            }

            Decision decision = Decision.decide(next, host);
            if (lastRun == LastRun.JUST_FAILED) {
                lastRun = LastRun.FAILED;
            }
            if (decision.kind() == Decision.Kind.RETRY) {
                return; // the job still awaits the tick of its failed run
            }
            sleep(decision.afterMs());
            if (decision.kind() != Decision.Kind.WAIT) {
                awaitedTick = decision.tick();
                return;
            }
        }
    }

    private Run begin() throws InterruptedException {
        try {
            Acquisition.Result<Run> begun = acquisition.await(options);
            warnOnce("begin", begun.reply().body().get("warning"));
            JsonElement tick = begun.reply().body().get("tick_unix_ms");
            handledTick = Math.max(handledTick, tick instanceof JsonPrimitive value ? value.getAsLong() : awaitedTick);
            return begun.lease();
        } catch (BusyException busy) {
            handledTick = Math.max(handledTick, awaitedTick);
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

    private static void sleep(long timeMs) throws InterruptedException {
        for (Stopwatch began = new Stopwatch(); began.elapsedMs() < timeMs; ) {
            TimeUnit.MILLISECONDS.sleep(Math.min(timeMs - began.elapsedMs(), READ_CLOCKS_MS));
        }
    }
}
