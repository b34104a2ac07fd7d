package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.util.ArrayList;
import java.util.List;
import java.util.OptionalLong;

/** What the service promises when it grants or renews a lease: it lasts for {@code validityMs} from {@code sent}. */
record Grant(
        String owner,
        OptionalLong fence,
        List<Integer> slots,
        long validityMs,
        Stopwatch sent,
        boolean endsWithService,
        long maxHoldMs) {

    private static final long MAX_NOTICE_MS = 2000;

    static Grant parse(Transport.Reply reply) {
        JsonObject body = reply.body();
        if (!body.has("owner") || !body.has("remaining_ms") || !body.has("ends_with_service")) {
            throw unexpected();
        }
        List<Integer> slots = new ArrayList<>();
        if (body.get("slots") instanceof JsonArray numbers) {
            numbers.forEach(number -> slots.add(number.getAsInt()));
        }
        return new Grant(
                body.get("owner").getAsString(),
                body.has("fence_str") ? OptionalLong.of(body.get("fence_str").getAsLong()) : OptionalLong.empty(),
                List.copyOf(slots),
                body.get("remaining_ms").getAsLong(),
                reply.sent(),
                body.get("ends_with_service").getAsBoolean(),
                body.has("max_hold_ms") ? body.get("max_hold_ms").getAsLong() : Long.MAX_VALUE);
    }

    static FencepostException unexpected() {
        return FencepostException.of("unexpected",
                "the reply does not come from Fencepost, since it contains no lease; check the URL and the proxy");
    }

    Grant renewedBy(Transport.Reply reply) {
        long remainingMs = reply.body().get("remaining_ms").getAsLong();
        return new Grant(owner, fence, slots, remainingMs, reply.sent(), endsWithService, maxHoldMs);
    }

    long requireFence(String name) {
        if (fence.isEmpty()) {
            throw FencepostException.of(
                    "unsupported", "the store issued no fence for " + name + "; on Redis, add ?fence=clock to its URL");
        }
        return fence.getAsLong();
    }

    /** The holder learns of a loss this long before the store can free the lock. */
    long noticeMs() {
        return Math.min(validityMs / 5, MAX_NOTICE_MS);
    }

    long ageMs() {
        return sent.elapsedMs();
    }
}
