import fencepost.Fencepost;
import fencepost.Lease;
import fencepost.Options;
import java.nio.file.Files;
import java.nio.file.Path;

/**
 * Takes a lock, and prints which program has served it. ../src/platform-jar.test.ts and ./release run this file. The
 * property {@code program} names a program, and {@code delete} a file that disappears before the service is killed.
 */
public final class PlatformJar {
    private PlatformJar() {}

    /** Takes no arguments. */
    public static void main(String[] args) throws Exception {
        Fencepost.Builder builder = Fencepost.builder("memory:tests");
        if (System.getProperty("program") != null) {
            builder.program(Path.of(System.getProperty("program")));
        }
        try (Fencepost locks = builder.open()) {
            if (System.getProperty("delete") != null) {
                Files.delete(Path.of(System.getProperty("delete")));
                ProcessHandle first = service();
                first.destroyForcibly();
                first.onExit().join();
            }
            try (Lease lease = locks.lock("orders/1001", Options.waitForever())) {
                System.out.println(Files.readSymbolicLink(Path.of("/proc/" + service().pid() + "/exe")));
            }
        }
    }

    private static ProcessHandle service() {
        return ProcessHandle.current().children().findAny().orElseThrow();
    }
}
