import static org.junit.jupiter.api.Assertions.assertEquals;

import fencepost.Fencepost;
import java.io.IOException;
import java.io.UncheckedIOException;

/** The other processes of a check: its service, and the CLI on the store of {@code FENCEPOST_STORE}. */
final class Processes {
    private Processes() {}

    /** The service is a private one, unless {@code SERVICE_URL} and {@code SERVICE_TOKEN} name another. */
    static Fencepost openClient() {
        String url = System.getenv("SERVICE_URL");
        return url == null
                ? Fencepost.open(System.getenv("FENCEPOST_STORE"))
                : Fencepost.builder(url).token(System.getenv("SERVICE_TOKEN")).build();
    }

    static void awaitWaiter(String name) {
        Threads.eventually(() -> !cli("--json who " + name).replaceAll("\\s", "").contains("\"waiters\":[]"));
    }

    static void signal(String name, ProcessHandle process) throws IOException, InterruptedException {
        assertEquals(0, new ProcessBuilder("kill", "-" + name, Long.toString(process.pid())).start().waitFor());
    }

    /** Runs the CLI, and returns its output. */
    static String cli(String arguments) {
        try {
            Process cli = new ProcessBuilder(("fencepost " + arguments).split(" ")).redirectErrorStream(true).start();
            String output = new String(cli.getInputStream().readAllBytes());
            // After a `break`, the loss may interrupt this thread, which `waitFor` would report.
            assertEquals(0, cli.onExit().join().exitValue(), output);
            return output;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
