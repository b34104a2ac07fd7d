import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import fencepost.FencepostException;
import fencepost.OnceKeys;
import fencepost.Options;
import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.sql.Connection;
import java.time.DayOfWeek;
import java.util.Arrays;
import java.util.Collections;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** The fingerprints of transactionOnce, which tables keep, and so must never change. */
final class PayloadChecks {
    private static final int LIMIT = 16 << 20;

    private final OnceKeys keys = new OnceKeys();
    private final Connection db = Shop.begin(Shop.URL);

    record Upload(String name, byte[] file) {}

    record Item(int id) {}

    PayloadChecks() throws Exception {
        keys.createOnceTable(db);
    }

    @Test
    void forms() throws Exception {
        expectJson("{\"file\":[1e1,-1e0,0],\"name\":null}", new Upload(null, new byte[] {10, -1, 0}));
        expectJson("[1e-1,1e-1,0,125e-1,1e21,-9223372036854775808e0,true,\"c\"]",
                List.of(0.1, 0.1f, -0.0, new BigDecimal("12.50"), 1e21, Long.MIN_VALUE, true, 'c'));
        expectJson("[[\"a\",\"b\"],[1e1,9e0],[],[[2e0,1e0]]]",
                List.of(Set.of("b", "a"), Set.of(9, 10), Set.of(), Set.of(List.of(2, 1))));
        expectJson("{\"\\n\\u0001\\\"<\u2028\":{},\"\uff5e\":1e0,\"😀\":2e0}",
                Map.of("😀", 2, "\uff5e", 1, "\n\1\"<\u2028", Map.of()));
        assertEquals(sha256(new byte[0], "MONDAY"), fingerprintOf(DayOfWeek.MONDAY));
    }

    /** The heap has 256 MB, which is too little for a tree of these values. */
    @Test
    void sizes() throws Exception {
        String text = "é😀".repeat(LIMIT / 4);
        assertEquals(sha256(new byte[0], text), fingerprintOf(text));
        assertEquals(fingerprintOf(text), fingerprintOf(text.getBytes(StandardCharsets.UTF_8)));

        byte[] file = new byte[4_000_000];
        Arrays.fill(file, (byte) 120);
        expectJson("{\"file\":[" + "12e1,".repeat(file.length - 1) + "12e1],\"name\":\"a\"}", new Upload("a", file));
        expectJson("[" + "{\"id\":7e0},".repeat(999_999) + "{\"id\":7e0}]",
                Collections.nCopies(1_000_000, new Item(7)));
        fingerprintOf(IntStream.range(0, 100_000).mapToObj(Item::new).collect(Collectors.toSet()));

        String fitting = "é" + "a".repeat(LIMIT - "{'a':['é',10]}".length() - 1);
        fingerprintOf(Map.of("a", List.of(fitting, 10)));
        expectTooLarge(Map.of("a", List.of(fitting, 100)));
        expectTooLarge(new Upload("a", new byte[20_000_000]));
        expectTooLarge(Collections.nCopies(Integer.MAX_VALUE, Set.of(text.substring(0, 300))));
    }

    private void expectJson(String canonical, Object payload) throws Exception {
        assertEquals(sha256(new byte[] {-1}, canonical), fingerprintOf(payload));
    }

    private void expectTooLarge(Object payload) {
        FencepostException error = assertThrows(FencepostException.class, () -> fingerprintOf(payload));
        assertEquals(413, error.httpStatus().orElse(0));
        assertTrue(error.getMessage().contains("with its hash"), error.getMessage());
    }

    private String fingerprintOf(Object payload) throws Exception {
        String key = UUID.randomUUID().toString();
        return keys.transactionOnce(db, key, String.class, Options.tryOnce().payload(payload), own ->
                Shop.ask(own, "SELECT encode(fingerprint, 'hex') FROM fencepost_requests WHERE key = '" + key + "'"));
    }

    private static String sha256(byte[] prefix, String text) throws Exception {
        MessageDigest digest = MessageDigest.getInstance("SHA-256");
        digest.update(prefix);
        return HexFormat.of().formatHex(digest.digest(text.getBytes(StandardCharsets.UTF_8)));
    }
}
