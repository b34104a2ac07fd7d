-- Returns a row if strict_procedures.sql and strict_table.sql would neither refuse the table nor add anything.
-- It reads only the catalog. Procedures count by their names, so one that changes its behaviour needs a new name, or on
-- MariaDB a new comment. Unlike the source, the comment is visible to other accounts than the procedure's own.
SELECT 1 FROM DUAL WHERE CASE
{problems}
    END IS NULL
    AND EXISTS (
        SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = {table_text}
        AND column_name = {column_text} AND data_type = 'bigint' AND extra NOT REGEXP 'GENERATED|auto_increment')
    AND (
        SELECT COUNT(*) FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = {table_text}
        AND column_name IN ({columns})) = {column_count}
    AND (
        SELECT COUNT(*) FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = '{prefix}_deleted'
        AND column_name IN ('lock_name', 'advanced')) = 2
    AND (
        SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE()
        AND table_name IN ('fencepost_empty', 'fencepost_probe', '{prefix}_former')) = 3
    AND EXISTS (
        SELECT 1 FROM information_schema.referential_constraints
        WHERE constraint_schema = DATABASE() AND table_name = '{prefix}_guard')
    AND (
        SELECT COUNT(*) FROM information_schema.routines WHERE routine_schema = DATABASE() AND routine_type = 'PROCEDURE'
        AND routine_name IN ({procedures})) = {procedure_count}
    /*M! AND (
        SELECT COUNT(*) FROM information_schema.routines WHERE routine_schema = DATABASE()
        AND routine_name IN ('fencepost_transaction', 'fencepost_set_fence') AND routine_comment = 'opens no snapshot') = 2 */
