package fencepost;

import static java.nio.file.StandardOpenOption.DELETE_ON_CLOSE;
import static java.nio.file.StandardOpenOption.READ;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URL;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFileAttributes;
import java.nio.file.attribute.PosixFilePermission;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Arrays;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.zip.ZipException;

/**
 * Starts the {@code fencepost} program that a platform jar carries. A program cannot run from inside a jar, so the JVM
 * copies it into a temporary file that is open but already deleted, and starts that as {@code /proc/PID/fd/NUMBER}.
 *
 * <p>Since the copy has no name, no other user can replace it and no cleaner of temporary files can remove it, and the
 * kernel frees it however the JVM ends. A named copy is only the fallback, and lasts only for the start, because a
 * crash leaves it behind, and it is unsafe in a directory without the sticky bit, such as Kubernetes' {@code emptyDir}.
 */
final class PackagedProgram {
    private static final Set<PosixFilePermission> OWNER_ONLY = PosixFilePermissions.fromString("rwx------");
    private static final int START_ATTEMPTS = 10;
    private static final long START_PAUSE_MS = 50;
    private static final int STICKY = 01000;
    private static final int WRITABLE_BY_OTHERS = 022;
    private static final byte[] ELF_MAGIC = {0x7f, 'E', 'L', 'F'};
    /** Where an ELF header has the low byte of {@code e_machine}. */
    private static final int MACHINE_OFFSET = 18;

    /** Serves all starts in this JVM, so that a restart is quick, and needs no jar. Guarded by the class's monitor. */
    private static Copy shared;

    /** {@code path} is valid as long as {@code descriptor} is open. */
    private record Copy(Closeable descriptor, Path path) {}

    private PackagedProgram() {}

    /** Returns this platform's name as in {@code fencepost-linux-x64}, or null if it has no jar. */
    static String platform() {
        return switch (System.getProperty("os.name") + " " + System.getProperty("os.arch")) {
            case "Linux amd64" -> "linux-x64";
            case "Linux aarch64" -> "linux-arm64";
            default -> null;
        };
    }

    /** Starts the program with these settings, or returns null if the class path has none for this platform. */
    static Process start(ProcessBuilder builder) throws IOException {
        Path program = extractOnce();
        if (program == null) {
            return null;
        }
        try {
            return run(builder, program);
        } catch (IOException refused) {
            // Linux keeps a child out of /proc/PID/fd if the JVM has a capability, as after `setcap`, and gVisor cannot
            // run a deleted file on a shared volume.
            return runNamedCopy(builder, program, refused);
        }
    }

    private static Process runNamedCopy(ProcessBuilder builder, Path program, IOException refused) throws IOException {
        Path parent = temporaryDirectory().toRealPath();
        for (Path above = parent; above != null; above = above.getParent()) {
            int mode = (Integer) Files.getAttribute(above, "unix:mode");
            if ((mode & WRITABLE_BY_OTHERS) != 0 && (mode & STICKY) == 0) {
                throw new IOException(refused.getMessage() + ", and other users could replace a named copy in " + above
                        + "; run `chmod +t " + above + "`, or name a private directory with -Djava.io.tmpdir");
            }
        }
        // A JVM with a capability does not get TMPDIR, so this is the only way to move the service's socket.
        builder.environment().putIfAbsent("TMPDIR", parent.toString());

        Path directory = Files.createTempDirectory(parent, "fencepost-"); // only its owner can enter it
        Path copy = directory.resolve("fencepost");
        try {
            return run(builder, Files.copy(program, copy));
        } finally {
            copy.toFile().delete();
            directory.toFile().delete();
        }
    }

    private static Process run(ProcessBuilder builder, Path program) throws IOException {
        builder.command().set(0, program.toString());

        // A child that another thread has started during the copy inherits the open file for a moment. The kernel then
        // refuses to run it with "Text file busy", which Java reports only as the number 26 in its message.
        for (int attempt = 1; ; attempt++) {
            try {
                return builder.start();
            } catch (IOException error) {
                if (attempt == START_ATTEMPTS || !error.getMessage().matches("(?s).*error[=:] ?26\\b.*")) {
                    throw error;
                }
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(START_PAUSE_MS));
            }
        }
    }

    private static synchronized Path extractOnce() throws IOException {
        if (shared == null) {
            URL resource = findResource();
            if (resource == null) {
                return null;
            }
            shared = extract(resource);
        }
        return shared.path();
    }

    private static URL findResource() {
        ClassLoader loader = Objects.requireNonNullElseGet(
                PackagedProgram.class.getClassLoader(), ClassLoader::getSystemClassLoader);
        // Below META-INF, tools that relocate our package into a fat jar leave the name alone.
        return platform() == null ? null : loader.getResource("META-INF/fencepost/" + platform() + "/fencepost");
    }

    private static Copy extract(URL resource) throws IOException {
        Path directory = temporaryDirectory();
        Path file;
        try {
            file = Files.createTempFile(directory, "fencepost-", "");
        } catch (IOException error) {
            throw unusableDirectory(error.toString());
        }
        Closeable descriptor = Files.newByteChannel(file, READ, DELETE_ON_CLOSE); // Linux deletes it at once
        try {
            Path path = findDescriptor(file);
            checkIsOurs(path, file);
            Files.setPosixFilePermissions(path, OWNER_ONLY);
            if (!Files.isExecutable(path)) {
                throw unusableDirectory(directory + " is mounted with noexec");
            }
            // In a nested jar, as with Spring Boot, the resource is only a stream.
            try (InputStream program = resource.openStream(); OutputStream copy = Files.newOutputStream(path, WRITE)) {
                program.transferTo(copy);
            } catch (ZipException | EOFException damagedJar) {
                throw damagedJar;
            } catch (IOException error) {
                throw unusableDirectory("cannot write to " + directory + ": " + error);
            }
            checkHeader(path);
            return new Copy(descriptor, path);
        } catch (IOException | RuntimeException error) {
            descriptor.close();
            throw error;
        }
    }

    /** The service keeps its socket in TMPDIR too, so one variable moves both. */
    private static Path temporaryDirectory() {
        String variable = System.getenv().getOrDefault("TMPDIR", "");
        return Path.of(variable.isEmpty() ? System.getProperty("java.io.tmpdir") : variable);
    }

    private static IOException unusableDirectory(String problem) {
        return new IOException(problem + "; set TMPDIR to a writable directory in which programs may run");
    }

    /** The JVM would pass a file that the kernel cannot run to {@code sh}, whose failure looks like the store's. */
    private static void checkHeader(Path path) throws IOException {
        try (InputStream copy = Files.newInputStream(path)) {
            byte[] header = Arrays.copyOf(copy.readNBytes(MACHINE_OFFSET + 1), MACHINE_OFFSET + 1);
            int machine = platform().equals("linux-x64") ? 62 : 183; // EM_X86_64 or EM_AARCH64
            boolean isElf = Arrays.equals(Arrays.copyOf(header, ELF_MAGIC.length), ELF_MAGIC);
            if (!isElf || Byte.toUnsignedInt(header[MACHINE_OFFSET]) != machine) {
                throw new IOException("it is damaged, or was not built for " + platform());
            }
        }
    }

    /** Returns the path in /proc of a file that this JVM has opened and deleted. Java does not tell the number. */
    private static Path findDescriptor(Path file) throws IOException {
        // For the child, "self" would be the child.
        try (DirectoryStream<Path> descriptors = Files.newDirectoryStream(Path.of("/proc/self/fd").toRealPath())) {
            for (Path descriptor : descriptors) {
                try {
                    if (Files.readSymbolicLink(descriptor).endsWith(file.getFileName() + " (deleted)")) {
                        return descriptor;
                    }
                } catch (IOException closedMeanwhile) {
                    // It belonged to another thread.
                }
            }
        }
        throw new IOException("/proc/self/fd does not list " + file);
    }

    /** The file had a name between its creation and its opening, so somebody may have put another in its place. */
    private static void checkIsOurs(Path path, Path file) throws IOException {
        PosixFileAttributes found = Files.readAttributes(path, PosixFileAttributes.class);
        boolean isPrivate = found.owner().equals(Files.getOwner(Path.of("/proc/self")))
                && OWNER_ONLY.containsAll(found.permissions());
        if (!isPrivate || found.size() > 0) {
            throw new IOException("another user could have changed " + file);
        }
    }
}
