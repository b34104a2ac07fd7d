        -- Branches of a CASE: each reason why writes could get past the triggers of a table, with its fix.
        WHEN @@global.log_bin AND @@global.binlog_format = 'STATEMENT'
            THEN 'replicas would run the triggers without a fence; set binlog_format to ROW or MIXED'
        WHEN NOT EXISTS (
            SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = {table_text}
            AND engine = 'InnoDB' AND create_options NOT LIKE '%partitioned%')
            THEN 'the database has no InnoDB table of this name without partitions'
        WHEN NOT {key_text} <=> (
            SELECT GROUP_CONCAT(column_name ORDER BY seq_in_index SEPARATOR '.') FROM information_schema.statistics
            WHERE table_schema = DATABASE() AND table_name = {table_text} AND index_name = 'PRIMARY')
            THEN 'the table has no primary key, or another one than this SQL was made for; name its columns with --key'
        WHEN EXISTS (
            SELECT 1 FROM information_schema.referential_constraints
            WHERE constraint_schema = DATABASE() AND table_name = {table_text}
            AND CONCAT(update_rule, delete_rule) REGEXP 'CASCADE|SET')
            THEN 'a foreign key with CASCADE or SET NULL changes rows without running triggers; make it RESTRICT'
        WHEN EXISTS (
            SELECT 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE()
            AND trigger_name = '{prefix}_insert' AND event_object_table <> {table_text})
            THEN 'a renamed table has the triggers of this name; remove them with --remove, and fence both tables'
        WHEN {keeps_lock} AND EXISTS (
            SELECT 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE()
            AND trigger_name IN ('{prefix}_insert', '{prefix}_update', '{prefix}_delete')
            AND action_statement LIKE '%DECLARE declared LONGBLOB DEFAULT CONCAT(%')
            THEN 'this SQL would remove its declared lock; repeat it with --lock (lock=), or remove it with --no-lock (lock=False)'
