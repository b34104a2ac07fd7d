package fencepost;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import fencepost.Service.Response;
import fencepost.Transport.Request;
import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.ConnectException;
import java.net.ProtocolException;
import java.net.SocketTimeoutException;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.CancelledKeyException;
import java.nio.channels.ClosedSelectorException;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Predicate;

// # Design
//
// All requests share one connection, as in Node, because the service then parses no HTTP, and reads and writes many
// messages at once. Rejected: a pool of HTTP connections, which needs more CPU time for a lock even with one thread.
//
// One of the waiting callers reads for all of them, so a lone caller reads its own reply. Rejected: a reader thread,
// which would have to wake even a lone caller. A virtual thread never reads, since busy carriers would then hold up the
// renewals (R1), so a worker reads in its place.
//
// Each caller writes its request at once. Rejected: one write for all callers that have woken together, which saves CPU
// time, but makes eight threads a tenth slower, since the service idles meanwhile.
//
// The reader blocks in a selector, which gives it a timeout, and leaves the connection open at an interrupt. Rejected:
// a blocking channel, which an interrupt closes.

/**
 * The connection to a private service, which carries all requests at once. A request is {@code ID METHOD TARGET LENGTH}
 * and a reply {@code ID STATUS LENGTH}, each as a line that its body follows. Replies come in any order, and since no
 * id is used twice, none can reach another request (O2).
 */
final class PrivateConnection {
    private static final int BUFFER_BYTES = 64 * 1024;
    /** Two numbers of 20 digits, a status, and their separators. */
    private static final int MAX_HEAD_BYTES = 46;

    private final SocketChannel channel;
    private final SelectionKey key;
    /** The requests without a reply, oldest first. Guarded by its own monitor. */
    private final Map<Long, Call> open = new LinkedHashMap<>();
    /** Each caller has at most one request here, and takes it back when it gives up. */
    private final Queue<ByteBuffer> unsent = new ConcurrentLinkedQueue<>();
    /** These go first, so that large requests cost no holder its lease (R1). */
    private final Queue<ByteBuffer> unsentRenewals = new ConcurrentLinkedQueue<>();
    /** Only the thread that has set this uses {@link #output}. */
    private final AtomicBoolean isWriting = new AtomicBoolean();
    /** Only the thread that has set this uses {@link #input} and the selector. */
    private final AtomicBoolean isReading = new AtomicBoolean();
    private ByteBuffer output = ByteBuffer.allocate(0);
    private ByteBuffer input = ByteBuffer.allocate(BUFFER_BYTES);
    /** Whether the socket was full at the last write, so that the reader has to go on with it. */
    private volatile boolean isFull;
    /** Null while the connection is open. */
    private volatile IOException failure;

    /** One request. */
    static final class Call {
        private final long id;
        private final ByteBuffer frame;
        private final long timeoutMs;
        private final Stopwatch sent = new Stopwatch();
        /** Guarded by the monitor of {@link #open}. */
        private boolean isCancelled;
        /** Null unless a thread waits for the reply. */
        private volatile Thread waiter;
        private volatile Response response;

        private Call(long id, ByteBuffer frame, long timeoutMs) {
            this.id = id;
            this.frame = frame;
            this.timeoutMs = timeoutMs;
        }
    }

    /** A {@link ConnectException} tells the caller that no request was sent. */
    PrivateConnection(Path socket) throws IOException {
        channel = SocketChannel.open(StandardProtocolFamily.UNIX);
        try {
            channel.configureBlocking(false);
            if (!channel.connect(UnixDomainSocketAddress.of(socket))) {
                throw new IOException("the service accepts no connection");
            }
            key = channel.register(Selector.open(), SelectionKey.OP_READ);
        } catch (IOException error) {
            channel.close();
            throw new ConnectException(error.getMessage());
        }
    }

    /** Sends a request, as far as the socket takes it. Its path must be printable ASCII without spaces. */
    Call begin(long id, Request request, byte[] body) {
        byte[] content = body == null ? new byte[0] : body;
        String method = body == null ? " GET /v1/" : " POST /v1/";
        byte[] head = (id + method + request.path() + " " + content.length + "\n").getBytes(US_ASCII);
        ByteBuffer frame = ByteBuffer.allocate(head.length + content.length).put(head).put(content).flip();
        Call call = new Call(id, frame, request.timeoutMs());
        Queue<ByteBuffer> queue = request.path().equals(RenewalBatch.PATH) ? unsentRenewals : unsent;
        synchronized (open) {
            open.put(id, call);
            queue.add(frame); // before anybody can cancel it
        }
        write();
        return call;
    }

    /** Waits for the reply. After an interrupt, either call this again, on any thread, or {@link #abandon}. */
    Response await(Call call) throws IOException, InterruptedException {
        call.waiter = Thread.currentThread();
        try {
            // Even a caller whose time is over looks once, since the reply may have come while the JVM was paused.
            do {
                long leftMs = Math.max(1, call.timeoutMs - call.sent.elapsedMs());
                if (call.response == null && failure == null) {
                    readOrPark(call, leftMs);
                }
                if (call.response != null) {
                    return call.response;
                }
                if (failure != null) {
                    throw failure;
                }
                if (Thread.interrupted()) {
                    throw new InterruptedException();
                }
            } while (call.sent.elapsedMs() < call.timeoutMs);
            abandon(call);
            throw new SocketTimeoutException("timed out after " + call.timeoutMs + " ms");
        } finally {
            call.waiter = null;
            wakeNextReader();
        }
    }

    /** Asks the service to end a request, if that is open. Its reply still comes, and can be a grant. */
    void cancel(long id) {
        synchronized (open) {
            Call call = open.get(id);
            if (call != null && !call.isCancelled) {
                call.isCancelled = true;
                unsent.add(ByteBuffer.wrap((id + " CANCEL\n").getBytes(US_ASCII)));
            }
        }
        write();
    }

    /** Ends a request whose reply nobody will wait for. */
    void abandon(Call call) {
        Predicate<ByteBuffer> isOwn = frame -> frame == call.frame;
        if (!unsentRenewals.removeIf(isOwn) && !unsent.removeIf(isOwn)) {
            cancel(call.id);
        }
        synchronized (open) {
            open.remove(call.id);
        }
    }

    boolean isOpen() {
        return failure == null;
    }

    /** Fails all requests. */
    void close(IOException reason) {
        synchronized (open) {
            failure = failure == null ? reason : failure;
            open.values().forEach(call -> LockSupport.unpark(call.waiter));
            open.clear();
        }
        Selector selector = key.selector();
        try (channel; selector) {
            unsent.clear();
            unsentRenewals.clear();
        } catch (IOException error) {
            Log.warn("cannot close the connection to the private service", error);
        }
    }

    private void readOrPark(Call call, long timeMs) {
        if (Background.isVirtual(Thread.currentThread())) {
            readInBackground(call);
        } else if (isReading.compareAndSet(false, true)) {
            try {
                if (call.response == null) { // the previous reader may have delivered it just now
                    read(timeMs);
                }
            } finally {
                isReading.set(false);
            }
            return;
        }
        LockSupport.parkNanos(this, TimeUnit.MILLISECONDS.toNanos(timeMs));
    }

    /** Unless somebody is reading, lets a worker do so for as long as a thread waits for this reply. */
    private void readInBackground(Call call) {
        if (isReading.compareAndSet(false, true)) {
            Background.execute(() -> {
                try {
                    while (call.waiter != null && call.response == null && failure == null) {
                        read(call.timeoutMs);
                    }
                } finally {
                    isReading.set(false);
                    wakeNextReader();
                }
            });
        }
    }

    /** Whoever stops waiting calls this, so a caller that is woken and does not read passes the turn on. */
    private void wakeNextReader() {
        Call next = isReading.get() ? null : oldestAwaited();
        Thread waiter = next == null ? null : next.waiter;
        if (waiter != null && Background.isVirtual(waiter)) {
            readInBackground(next);
        } else {
            LockSupport.unpark(waiter);
        }
    }

    private Call oldestAwaited() {
        synchronized (open) {
            for (Call call : open.values()) {
                if (call.waiter != null) {
                    return call;
                }
            }
            return null;
        }
    }

    /** Never blocks. If another thread is writing, that thread also writes what has been added meanwhile. */
    private void write() {
        while ((isFull || hasUnsent()) && isWriting.compareAndSet(false, true)) {
            boolean wasFull = isFull;
            try {
                if (!output.hasRemaining()) {
                    output = takeUnsent();
                }
                channel.write(output);
                isFull = output.hasRemaining();
                if (isFull) {
                    if (!wasFull) {
                        key.selector().wakeup();
                    }
                    return;
                }
            } catch (IOException error) {
                close(error);
                return;
            } finally {
                isWriting.set(false);
            }
        }
    }

    private boolean hasUnsent() {
        return !unsentRenewals.isEmpty() || !unsent.isEmpty();
    }

    private ByteBuffer pollUnsent() {
        ByteBuffer renewal = unsentRenewals.poll();
        return renewal != null ? renewal : unsent.poll();
    }

    /** Takes no further frame once it has a full buffer, so that little is ever ahead of a renewal. */
    private ByteBuffer takeUnsent() {
        ByteBuffer first = pollUnsent();
        if (first == null || !hasUnsent()) {
            return first == null ? output : first;
        }
        ByteArrayOutputStream all = new ByteArrayOutputStream();
        for (ByteBuffer frame = first; frame != null; frame = all.size() < BUFFER_BYTES ? pollUnsent() : null) {
            all.writeBytes(frame.array());
        }
        return ByteBuffer.wrap(all.toByteArray());
    }

    /** Waits for input, and hands each whole reply to its caller. */
    private void read(long timeMs) {
        try {
            key.interestOps(isFull ? SelectionKey.OP_READ | SelectionKey.OP_WRITE : SelectionKey.OP_READ);
            key.selector().select(ready -> {}, timeMs);
            write();
            if (channel.read(input) < 0) {
                throw new EOFException("the connection has closed");
            }
            input.flip();
            for (boolean hasMore = input.hasRemaining(); hasMore; ) {
                hasMore = deliverReply() && input.hasRemaining();
            }
            input.compact();
            if (!input.hasRemaining()) {
                input = ByteBuffer.allocate(2 * input.capacity()).put(input.flip());
            }
        } catch (IOException error) {
            close(error);
        } catch (ClosedSelectorException | CancelledKeyException closedMeanwhile) {
            return;
        }
    }

    /** Returns false if the next reply is not whole yet. */
    private boolean deliverReply() throws ProtocolException {
        int start = input.position();
        String text = new String(input.array(), start, Math.min(input.remaining(), MAX_HEAD_BYTES), US_ASCII);
        int headEnd = text.indexOf('\n');
        if (headEnd < 0 && text.length() < MAX_HEAD_BYTES) {
            return false;
        }
        try {
            int idEnd = text.indexOf(' ');
            long id = Long.parseLong(text, 0, idEnd, 10);
            int status = Integer.parseInt(text, idEnd + 1, idEnd + 4, 10);
            int length = Integer.parseUnsignedInt(text, idEnd + 5, headEnd, 10);
            if (input.remaining() - headEnd - 1 < length) {
                return false;
            }
            String body = new String(input.array(), start + headEnd + 1, length, UTF_8);
            input.position(start + headEnd + 1 + length);

            Call call;
            synchronized (open) {
                call = open.remove(id);
            }
            if (call != null) { // or else it was abandoned
                call.response = new Response(status, body, call.sent);
                if (call.waiter != Thread.currentThread()) {
                    LockSupport.unpark(call.waiter);
                }
            }
            return true;
        } catch (NumberFormatException | IndexOutOfBoundsException error) {
            throw new ProtocolException("the reply is not Fencepost's");
        }
    }
}
