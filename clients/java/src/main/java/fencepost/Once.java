package fencepost;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import fencepost.OnceLease.Ending;
import fencepost.Transport.Reply;
import java.lang.reflect.Type;
import java.util.function.Function;

/** The steps of {@link Fencepost#once}: ask for the key, and either return its result or do the work and keep that. */
record Once(
        ClientState state, JsonCodec codec, Function<Options, JsonObject> fields, Function<Reply, Grant> readGrant) {

    private record Returned<T>(T result, boolean isInDoubt) {}

    <T, E extends Exception> T run(String key, Type type, Options options, Work<T, E> work)
            throws E, InterruptedException {
        options.refuseManualCheck("once");
        if (options.keepsForGood()) {
            throw new InvalidRequestException("once keeps a result for at most 365 days, so the work has not run; pass "
                    + "a shorter keepFor, or use transactionOnce, which can keep a key for good");
        }
        TransactionCheck.beforeOnce(key, options);
        codec.checkType(type); // before the work has had its effect

        Acquisition.Result<OnceLease> begun = begin(key, options);
        OnceLease lease = begun.lease();
        if (lease == null) {
            return codec.read(key, begun.reply().body().get("result"), type);
        }

        Returned<T> returned = work(lease, type, options, work);
        T result = returned.result();
        if (Futures.isFuture(result)) { // the key stays busy until its outcome is known
            lease.stopWorkBy(() -> {});
            Futures.whenDone(result, () -> lease.keep(() -> codec.write(key, result, type)), lease::end);
            return result;
        }
        JsonElement earlier = returned.isInDoubt()
                ? lease.keepInDoubt()
                : lease.keep(() -> codec.write(key, result, type));
        try {
            return earlier == null ? result : codec.read(key, earlier, type);
        } catch (FencepostException unreadable) {
            throw new LeaseLostException("the lease of " + key + " had ended, and another caller has stored a result "
                    + "that this one cannot read", unreadable).withHttpStatus();
        }
    }

    /** Returns the result of work that must not run again. Otherwise it frees the key, and throws. */
    private static <T, E extends Exception> Returned<T> work(OnceLease lease, Type type, Options options,
            Work<T, E> work) throws E, InterruptedException {
        try {
            T result = work.run(lease);
            LazyWork.refusePublisher(result, "nothing was stored, and the key is free");
            LazyWork.refuseUndeclared(result, type, "nothing was stored, and the key is free");
            Ending ending = Futures.isFuture(result) ? Ending.UNDISTURBED : lease.endStops();
            if (ending == Ending.STOPPED && !options.succeedsAfterStop()) {
                Thread.interrupted();
                throw new InterruptedException("the work of " + lease.name() + " has returned after it was told to "
                        + "stop, so it counts as unfinished, and the next call runs it again");
            }
            return new Returned<>(result, ending == Ending.INTERRUPTED && !options.succeedsAfterStop());
        } catch (Exception error) {
            // Only the failures of this `once` get an HTTP status, and this one may be the refusal of another.
            FencepostException.clearHttpStatus(error);
            LeaseLostException loss = lease.end();
            if (loss != null) {
                throw new LeaseLostException(loss.getMessage(), error).withHttpStatus();
            }
            throw error;
        } catch (Throwable error) { // Kotlin and Scala also throw what is neither an Exception nor an Error
            lease.end();
            throw error;
        }
    }

    private Acquisition.Result<OnceLease> begin(String key, Options options) throws InterruptedException {
        try {
            JsonObject request = fields.apply(options);
            try {
                return ask(key, request, options);
            } catch (FencepostException error) {
                if (!error.code().equals("other-payload")) {
                    throw error;
                }
                request.add("payload", codec.payloads.otherForm(options.payload()).orElseThrow(() -> error));
                return ask(key, request, options);
            }
        } catch (FencepostException error) {
            throw error.withHttpStatus();
        }
    }

    private Acquisition.Result<OnceLease> ask(String key, JsonObject request, Options options)
            throws InterruptedException {
        Endpoint endpoint = new Endpoint(state, "once", key);
        Function<Reply, OnceLease> leaseOf = reply -> reply.body().has("at_unix_ms")
                ? null // the work is already done, and the reply has its result
                : new OnceLease(endpoint, readGrant.apply(reply), request);
        // Even a call that does not wait for the key waits for the store.
        long extraTimeMs = options.waitMs() == 0 ? Transport.STORE_TIMEOUT_MS - Transport.TIMEOUT_MS : 0;
        return new Acquisition<>(endpoint, "begin", request, extraTimeMs, leaseOf).await(options);
    }
}
