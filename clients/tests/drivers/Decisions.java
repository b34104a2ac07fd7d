package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import java.io.InputStreamReader;
import java.io.PrintStream;

/** Prints the client's decisions for cases of ../src/decision.test.ts. It is in this package to reach them. */
final class Decisions {
    private static final Gson GSON = new Gson();

    private Decisions() {}

    public static void main(String[] args) {
        JsonArray decisions = new JsonArray();
        for (JsonArray inputs : GSON.fromJson(new InputStreamReader(System.in, UTF_8), JsonArray[].class)) {
            decisions.add(GSON.toJsonTree(decide(args[0], inputs.get(0), inputs.get(1))));
        }
        new PrintStream(System.out, true, UTF_8).println(decisions);
    }

    private static Object decide(String subject, JsonElement event, JsonElement state) {
        if (subject.equals("mask")) {
            return Masking.masked(event.getAsString());
        }
        return Retry.decide(GSON.fromJson(event, Retry.Failure.class), GSON.fromJson(state, Retry.Wait.class));
    }
}
