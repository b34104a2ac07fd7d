import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.Lease;
import fencepost.Options;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A private service that is killed, and is slow to start again. */
final class RestartChecks {
    @TempDir Path folder;

    @Test
    void waitTimeout() throws Exception {
        Path pid = folder.resolve("pid");
        Path program = Files.writeString(folder.resolve("slow"),
                "#!/bin/sh\n[ ! -e %s ] || sleep 5\necho $$ >%1$s\nexec fencepost \"$@\"\n".formatted(pid));
        assertTrue(program.toFile().setExecutable(true));

        try (Fencepost rival = Processes.openClient();
                Lease held = rival.lock("a", Options.tryOnce());
                Fencepost locks = Fencepost.builder(System.getenv("FENCEPOST_STORE")).program(program).open()) {
            long began = System.nanoTime();
            Future<?> wait = Threads.onAnotherThread(() -> locks.lock("a", Options.waitAtMost(Duration.ofSeconds(12))));
            Processes.awaitWaiter("a");
            ProcessHandle.of(Long.parseLong(Files.readString(pid).strip())).orElseThrow().destroyForcibly();

            assertInstanceOf(BusyException.class, Threads.failureOf(wait));
            long tookMs = (System.nanoTime() - began) / 1_000_000;
            assertTrue(tookMs < 16_000, "the wait took " + tookMs + " ms");
        }
    }
}
