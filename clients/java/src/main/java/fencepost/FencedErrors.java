package fencepost;

import fencepost.jdbc.Jdbc;
import java.sql.SQLException;
import java.util.List;
import java.util.Optional;

/**
 * Turns the errors of the database into the outcomes of {@code fenced}.
 *
 * @param takesLocks whether the call takes its own locks, so that a repetition gets a new fence
 */
record FencedErrors(List<FencedRow> rows, boolean takesLocks) {
    StaleException stale(String code, String reason, Throwable cause) {
        String advice = takesLocks ? "you can repeat the call" : "stop the work under this lease, or take a new one";
        return new StaleException(code, reason, advice, cause);
    }

    /** The server names the lock in the error's detail. */
    BusyException busy(SQLException error) {
        String lock = Jdbc.fieldOf(error, "getDetail").orElse(rows.get(0).lock);
        return new BusyException(Jdbc.messageOf(error) + "; set idle_in_transaction_session_timeout, so that the "
                + "server ends the transactions of paused holders", lock, null);
    }

    void throwIfAdvanceExplains(SQLException error, HeldLocks held) throws InterruptedException {
        String reason = Jdbc.messageOf(error);
        // A user's trigger can lack a function too. Our function's name is the same in every locale.
        if (Jdbc.has(error, "42883") && reason.contains("fencepost_advance_rows")) {
            throw notStrict(rows.get(0).table + " is not a strict table of this release, or is not on the search_path",
                    "run `fencepost fence-table --strict " + rows.get(0).table + "`", error);
        } else if (Jdbc.has(error, "FP014")) {
            throw notStrict(error);
        } else if (Jdbc.has(error, "FP015", "3F000")) {
            throw new InvalidRequestException(reason + ", so the work has not run; use a unique key, and name the "
                    + "table and its columns as the database spells them, and not as your ORM does", error);
        } else if (Jdbc.has(error, "FP013")) {
            throw new FencepostException("missing-row", reason + ", so the work has not run; call missingOk() if the "
                    + "work may create it, and with row-level security, set the tenant in Options.setup", error);
        } else if (Jdbc.has(error, "FP002") && held.isConfirmed()) {
            throw new FencepostException("foreign-fence", reason + "; the lease is still valid, so that fence "
                    + "comes from another store, such as an earlier memory: store, or from before a restore, and a "
                    + "retry will not help; make all writers use one store, and reset the fence as "
                    + "docs/reference/strict-tables.md#reset-a-fence says", error);
        }
    }

    void throwIfCheckExplains(SQLException error) {
        if (Jdbc.has(error, "25P02")) {
            throw new FencepostException("aborted", "the work caught a database error, which has rolled it all "
                    + "back; let the error pass, or put a savepoint around the statement", error);
        } else if (Jdbc.has(error, "FP016")) {
            throw endedByWork(error);
        } else if (Jdbc.has(error, "FP014")) {
            throw notStrict(error);
        }
    }

    /** A late holder can fail in many ways, such as by a constraint or a missing row. {@code loss} can be null. */
    void throwIfExplained(Exception error, LeaseLostException loss) {
        if (error instanceof CommitUnknownException || error instanceof StaleException
                || error instanceof InterruptedException
                || error instanceof FencepostException own && own.code().equals("foreign-fence")) {
            return;
        }
        Optional<SQLException> rejection = Jdbc.find(error, "FP002");
        Optional<SQLException> otherLock = Jdbc.find(error, "FP011");
        if (rejection.isPresent()) {
            throw stale("stale", Jdbc.messageOf(rejection.get()), error);
        } else if (loss != null) {
            throw stale("lost", loss.getMessage(), error);
        } else if (error instanceof FencepostException) {
            return;
        } else if (otherLock.isPresent()) {
            throw new FencepostException("wrong-lock", Jdbc.messageOf(otherLock.get()) + ", so nothing was "
                    + "committed; name each row that the work changes, with its own lock", error);
        } else if (Jdbc.has(error, "FP010")) {
            throw new InvalidRequestException("a table has rejected a write from outside the fenced transaction, which "
                    + "was rolled back; use only the connection that the work gets, and in Spring, no other thread "
                    + "and no REQUIRES_NEW", error);
        } else if (Jdbc.has(error, "FP016")) {
            throw endedByWork(error);
        }
    }

    private static FencepostException endedByWork(Exception cause) {
        return new FencepostException("aborted", "the work has tried to end its transaction, which has rolled it back; "
                + "leave the commit to fenced", cause);
    }

    private static InvalidRequestException notStrict(SQLException error) {
        String advice = Jdbc.fieldOf(error, "getHint").orElse("run `fencepost fence-table --strict` on that table");
        return notStrict(Jdbc.messageOf(error), advice, error);
    }

    private static InvalidRequestException notStrict(String reason, String advice, SQLException cause) {
        return new InvalidRequestException(reason + ", so nothing was committed; call FencepostSchema's fenceTable in "
                + "a migration, or " + advice, cause);
    }
}
