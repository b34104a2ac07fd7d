        -- A part of strict_trigger.sql. It saves the fences that the row is about to lose, and compares the transaction's
        -- leases with all that are saved. It leaves a stale fence in `stated`, and the newer one in `seen`.
        -- The table has an entry for each lock that the row has left, and two with names that no lock can have:
        --     <tab>unnamed    the highest fence without a name; it binds every lock
        --     <tab>advanced   the highest fence of a lock that has advanced or deleted the row; it binds fences without a name
        DECLARE
            buried  boolean := TG_WHEN = 'AFTER'; -- whether `seen` is the fence of a tombstone
            -- If another trigger writes a row that the statement has just written, `owner` is not up to date yet.
            leaving boolean := CASE WHEN buried THEN true ELSE owner IS DISTINCT FROM chosen
                AND NOT (stated = seen AND pg_trigger_depth() > 1 AND age(OLD.xmin) <= 0) END;
            earlier record;
            offered bigint;
            is_overtaken boolean;
        BEGIN
            INSERT INTO @former@ AS former SELECT @old_key@, saved.lock, max(saved.fence) FROM (VALUES
                (leaving, coalesce(owner, declared, E'\tunnamed'), seen),
                (leaving AND (kept OR buried AND owner IS DISTINCT FROM chosen), E'\tadvanced', seen),
                (leases = '' AND chosen IS NOT NULL, E'\tunnamed', stated)
            ) AS saved (is_due, lock, fence) WHERE is_due GROUP BY saved.lock
            ON CONFLICT (@key_copies@, lock) DO UPDATE SET fence = greatest(former.fence, excluded.fence), left_at = now();

            IF owner <> chosen AND leases <> '' THEN
                seen := 0; -- the fences of two locks cannot be compared
            END IF;
            FOR earlier IN SELECT lock, fence FROM @former@ WHERE @is_old_key@ LOOP
                offered := CASE
                    WHEN earlier.lock = chosen OR earlier.lock = E'\tunnamed' AND declared IS NULL THEN stated
                    WHEN earlier.lock = E'\tadvanced' AND leases = '' THEN stated
                    ELSE nullif(split_part(split_part(leases, E'\n' || earlier.lock || E'\t', 2), E'\n', 1), '')::bigint
                END;
                IF offered < earlier.fence THEN
                    stated := offered;
                    seen := earlier.fence;
                    EXIT;
                END IF;
                is_overtaken := is_overtaken OR earlier.lock = chosen AND earlier.fence = stated;
            END LOOP;

            -- This lease had the row before another lock wrote it, so the data that its holder has read is out of date.
            IF is_overtaken AND stated >= seen AND owner <> chosen AND NOT (buried OR advancing) AND declared IS NULL THEN
                RAISE EXCEPTION 'this row of % belongs to the lock %', TG_TABLE_NAME, owner
                    USING ERRCODE = 'FP011', CONSTRAINT = 'fencepost_wrong_lock',
                    HINT = 'that lock has written the row since yours did. Protect each row with one lock.';
            END IF;
        END;
