package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import fencepost.Transport.Reply;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;

/**
 * The locks of {@link Several}, which one request takes and one releases. The service grants a single lease for all of
 * them if its store can, and else one for each. Each has its own watchdog, so the others stay held after a loss.
 */
final class CombinedLease extends Lease {
    /** The service may take the locks one by one, and each can need a few round trips to a distant store. */
    private static final long EXTRA_MS_FOR_EACH_LOCK = 250;

    private final Map<String, Grant> grants;

    private CombinedLease(Endpoint endpoint, Map<String, Grant> grants, JsonObject identity, List<Watchdog> watchdogs) {
        super(endpoint, grants.values().iterator().next(), "release", identity, watchdogs);
        this.grants = grants;
    }

    /** Returns the request for all these locks. {@code fields} has its options. */
    static Acquisition<Lease> acquisition(
            ClientState state, List<String> names, JsonObject fields, Function<Reply, Grant> readGrant) {
        JsonArray list = new JsonArray();
        names.forEach(list::add);
        fields.add("names", list);
        Endpoint endpoint = Endpoint.ofSeveral(state, describe(list));
        long extraTimeMs = (names.size() - 1) * EXTRA_MS_FOR_EACH_LOCK;
        return new Acquisition<>(endpoint, "take", fields, extraTimeMs, reply -> of(endpoint, names, reply, readGrant));
    }

    long fence(String name) {
        return grants.get(name).requireFence(name);
    }

    private static Lease of(Endpoint endpoint, List<String> names, Reply reply, Function<Reply, Grant> readGrant) {
        Map<String, Grant> grants = new LinkedHashMap<>(); // the first reaches its maxHold first
        JsonArray identities = new JsonArray();
        List<Watchdog> watchdogs = new ArrayList<>();
        for (JsonElement each : reply.body().get("leases") instanceof JsonArray leases ? leases : new JsonArray()) {
            if (each instanceof JsonObject lease && lease.get("locks") instanceof JsonArray locks) {
                Grant grant = readGrant.apply(new Reply(lease, reply.sent()));
                locks.forEach(lock -> grants.put(lock.getAsString(), grant));

                JsonObject identity = new JsonObject();
                identity.addProperty("owner", grant.owner());
                identity.add("locks", locks);
                identities.add(identity);
                watchdogs.add(new Watchdog(endpoint, describe(locks), identity, grant));
            }
        }
        if (!grants.keySet().containsAll(names)) {
            throw Grant.unexpected();
        }

        JsonObject identity = new JsonObject();
        identity.add("leases", identities);
        return new CombinedLease(endpoint, grants, identity, watchdogs);
    }

    /** Returns how messages name these locks. */
    private static String describe(JsonArray names) {
        String first = names.get(0).getAsString();
        return switch (names.size()) {
            case 1 -> first;
            case 2 -> first + " and " + names.get(1).getAsString();
            default -> first + " and " + (names.size() - 1) + " other locks";
        };
    }
}
