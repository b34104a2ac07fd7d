package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.Transport.Reply;
import java.util.HashMap;
import java.util.Map;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;

/**
 * The rounds of a scheduled job: sleep until a tick may need this host, ask for a run, and run. The job tells the
 * service what it remembers, and the service decides.
 */
final class Ticks implements Job.Rounds<Run> {
    private final Acquisition<Run> acquisition;
    private final Options options;
    private final Task<? super Run> task;
    private final JobTimer timer = new JobTimer();
    private final LongSupplier sinceStartMs = timer.stopwatch();
    /** The last warning from each source. The service repeats them at each tick. */
    private final Map<String, String> warnings = new HashMap<>();
    /** The latest tick for which {@code begin} has answered. */
    private long handledTick;
    /** Null before this host's first run. */
    private LongSupplier sinceRunMs;
    private boolean hasFailed;
    /** Until the service has accepted the job, it refuses what it would later only warn of. */
    private boolean isAccepted;

    Ticks(Acquisition<Run> acquisition, Options options, Task<? super Run> task) {
        this.acquisition = acquisition;
        this.options = options;
        this.task = task;
    }

    Job start() {
        Endpoint job = acquisition.endpoint();
        job.state.clock.timers.add(timer);
        try {
            Job started = Job.start(job.name(), job.state.activities, this::askForNext, this);
            if (job.state.meter != null) {
                job.state.meter.jobs.add(job.name());
            }
            return started;
        } catch (RuntimeException refused) {
            end();
            throw refused;
        }
    }

    @Override
    public Run acquire() throws InterruptedException {
        long tick = sleepUntilDue();
        try {
            return begin(tick);
        } catch (UnavailableException error) {
            if (!Acquisition.isLateGrant(error)) {
                throw error;
            }
            // If this process was paused beyond the TTL, it has given its attempt back, and the tick still needs a run.
            return begin(tick);
        }
    }

    @Override
    public boolean run(Run run, BooleanSupplier isStopped) throws Exception {
        hasFailed = true; // unless it gets to the end
        try {
            run.run(lease -> {
                run.perform(task, options, isStopped);
                return null;
            });
        } finally {
            sinceRunMs = timer.stopwatch();
        }
        hasFailed = false;
        return true;
    }

    @Override
    public void pause(long timeMs) throws InterruptedException {
        timer.sleep(timeMs);
    }

    @Override
    public void end() {
        acquisition.endpoint().state.clock.timers.remove(timer);
    }

    /** Returns a tick as soon as it may need this host. */
    private long sleepUntilDue() throws InterruptedException {
        while (true) {
            JsonObject step = askForNext().body().getAsJsonObject("step");
            timer.sleep(step.get("after_ms").getAsLong());
            if (step.get("begin_tick_unix_ms") instanceof JsonPrimitive tick) {
                return tick.getAsLong();
            }
        }
    }

    private Reply askForNext() throws InterruptedException {
        Endpoint job = acquisition.endpoint();
        Reply reply = job.failOver(() -> {
            JsonObject fields = options.toFields();
            fields.addProperty("strict", !isAccepted);
            fields.add("timer", memory());
            return job.send(job.requestToBegin("next", fields, Transport.TIMEOUT_MS, null));
        });
        isAccepted = true;
        warnOnce("next", reply.body().get("warning"));
        warnOnce("missed", reply.body().get("missed"));
        return reply;
    }

    private JsonObject memory() {
        JsonObject memory = new JsonObject();
        memory.addProperty("started_ms_ago", sinceStartMs.getAsLong());
        memory.addProperty("handled_tick_unix_ms", handledTick);
        memory.addProperty("wait_ms", options.waitMs());
        if (sinceRunMs != null) {
            JsonObject lastRun = new JsonObject();
            lastRun.addProperty("ended_ms_ago", sinceRunMs.getAsLong());
            lastRun.addProperty("failed", hasFailed);
            memory.add("last_run", lastRun);
        }
        return memory;
    }

    private Run begin(long tick) throws InterruptedException {
        acquisition.fields().addProperty("tick_unix_ms", tick);
        try {
            Acquisition.Result<Run> begun = acquisition.await(options);
            warnOnce("begin", begun.reply().body().get("warning"));
            handledTick = Math.max(handledTick, begun.reply().body().get("tick_unix_ms").getAsLong());
            return begun.lease();
        } catch (BusyException busy) {
            handledTick = Math.max(handledTick, tick);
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
}
