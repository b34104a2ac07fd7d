package fencepost;

import com.google.gson.JsonObject;
import java.time.Instant;
import java.util.Locale;
import java.util.function.BooleanSupplier;

/** One run of a scheduled job, which its task receives. It is also the lease of the lock that has the job's name. */
public final class Run extends Lease {
    private final Instant tick;
    private final int attempt;
    /** For how long after the grant another attempt would repeat this run, as the service has said. */
    private final long repeatableForMs;
    /** How much of an exception the service keeps. It is 0 for an older one, which would refuse those fields. */
    private final int maxErrorChars;
    private final Stopwatch sinceGrant = new Stopwatch();
    private volatile Outcome outcome = Outcome.NOT_STARTED;
    /** The type of the task's exception, and its text if the job keeps that. Each can be null. */
    private volatile String errorType;
    private volatile String errorText;

    Run(Endpoint endpoint, Grant grant, JsonObject reply) {
        super(endpoint, grant, "finish", new JsonObject());
        this.tick = Instant.ofEpochMilli(reply.get("tick_unix_ms").getAsLong());
        this.attempt = reply.get("attempt").getAsInt();
        this.repeatableForMs = reply.has("repeatable_for_ms") ? reply.get("repeatable_for_ms").getAsLong() : 0;
        this.maxErrorChars = reply.has("max_error_chars") ? reply.get("max_error_chars").getAsInt() : 0;
    }

    /** Returns the time for which this run was scheduled. Unlike the clock, it is the same for each attempt. */
    public Instant tick() {
        return tick;
    }

    /** Returns which attempt for this scheduled time it is, counted from 1 across all hosts. */
    public int attempt() {
        return attempt;
    }

    /** Whether a shutdown has to wait for this run, because its lease is intact and nobody would repeat it. */
    boolean mustFinish() {
        return sinceGrant.elapsedMs() >= repeatableForMs && remainingMs() > 0;
    }

    /** Runs the task, unless the job is stopped, and notes how it has ended. */
    void perform(Task<? super Run> task, Options options, BooleanSupplier isStopped) throws Exception {
        if (isStopped.getAsBoolean()) {
            return;
        }
        outcome = Outcome.FAILED;
        try {
            task.run(this);
            // A task that was told to stop may have returned half done.
            boolean isInDoubt = isStopped.getAsBoolean() && !options.succeedsAfterStop();
            outcome = isInDoubt ? Outcome.RETURNED_AFTER_STOP : Outcome.SUCCEEDED;
        } catch (Throwable error) {
            if (maxErrorChars > 0) {
                errorType = error.getClass().getName();
                errorText = options.keepsError() ? textOf(error) : null;
            }
            throw error;
        } finally {
            if (outcome == Outcome.FAILED && isStopped.getAsBoolean()) {
                outcome = Outcome.STOPPED;
            }
        }
    }

    @Override
    void release(boolean isLost) {
        Outcome ended = isLost && outcome != Outcome.NOT_STARTED ? Outcome.FAILED : outcome;
        JsonObject fields = new JsonObject();
        fields.addProperty("outcome", ended.name().toLowerCase(Locale.ROOT));
        if (errorType != null) {
            fields.addProperty("error_type", errorType);
        }
        if (errorText != null) {
            fields.addProperty("error_text", errorText);
        }
        sendRelease(fields, isLost);
    }

    /** Includes the causes, since a wrapper's own message often says little. The limit also ends a cycle of causes. */
    private String textOf(Throwable error) {
        StringBuilder text = new StringBuilder().append(error);
        Throwable cause = error.getCause();
        for (; cause != null && text.length() < maxErrorChars; cause = cause.getCause()) {
            text.append("\nCaused by: ").append(cause);
        }
        return text.substring(0, Math.min(text.length(), maxErrorChars));
    }

    /** How a run has ended. A run that has not started uses up no attempt. */
    private enum Outcome {
        NOT_STARTED, SUCCEEDED, FAILED, STOPPED, RETURNED_AFTER_STOP
    }
}
