package fencepost;

import com.google.gson.JsonObject;
import fencepost.Transport.Reply;
import java.util.Iterator;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import java.util.stream.BaseStream;

/** The steps of {@link Fencepost#once}: ask for the key, and either return its result or do the work and keep that. */
record Once(
        ClientState state, JsonCodec codec, Function<Options, JsonObject> fields, Function<Reply, Grant> readGrant) {

    <T, E extends Exception> T run(String key, Class<T> type, Options options, Work<T, E> work)
            throws E, InterruptedException {
        options.refuseManualCheck("once");
        TransactionCheck.beforeOnce(key, options);
        codec.checkType(type); // before the work has had its effect
        // Otherwise the key would count as done, although the work has not run yet, and may still fail.
        if (type == Future.class || type == CompletionStage.class) {
            throw new InvalidRequestException("once cannot store a future; wait for its value inside the work");
        } else if (BaseStream.class.isAssignableFrom(type) || Iterator.class.isAssignableFrom(type)) {
            throw new InvalidRequestException("once cannot store a stream or an iterator; return a list instead");
        }

        Acquisition.Result<Lease> begun = begin(key, options);
        if (begun.lease() == null) {
            return codec.read(begun.reply().body().get("result"), type);
        }

        // Only the failures of this `once` get an HTTP status, so we have to tell them from those of its work.
        AtomicReference<Exception> errorOfWork = new AtomicReference<>();
        Work<T, E> watched = lease -> {
            try {
                return work.run(lease);
            } catch (Exception error) {
                errorOfWork.set(error);
                FencepostException.clearHttpStatus(error); // it may be the refusal of another `once`
                throw error;
            }
        };
        try {
            return begun.lease().<T, E>run(lease -> lease.keep(watched.run(lease), type, codec));
        } catch (FencepostException error) {
            throw error == errorOfWork.get() ? error : error.withHttpStatus();
        }
    }

    private Acquisition.Result<Lease> begin(String key, Options options) throws InterruptedException {
        try {
            Endpoint endpoint = new Endpoint(state, "once", key);
            Function<Reply, Lease> leaseOf = reply -> reply.body().has("at_unix_ms")
                    ? null // the work is already done, and the reply has its result
                    : new Lease(endpoint, readGrant.apply(reply), "leave", new JsonObject());
            // Even a call that does not wait for the key waits for the store.
            long extraTimeMs = options.waitMs() == 0 ? Transport.STORE_TIMEOUT_MS - Transport.TIMEOUT_MS : 0;
            return new Acquisition<>(endpoint, "begin", fields.apply(options), extraTimeMs, leaseOf).await(options);
        } catch (FencepostException error) {
            throw error.withHttpStatus();
        }
    }
}
