//! What strict tables do with the fences of several locks. The tests of PostgreSQL, MySQL and MariaDB play the same
//! stories.
//!
//! Each line is a transaction: `advance` or `write` with leases, `unnamed` with a fence, or `bypass`; its statements;
//! its outcome. A number in place of statements changes the balance of that account.

pub(crate) const TABLES: &str = "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT); \
    INSERT INTO accounts VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0); \
    CREATE TABLE items (id INT PRIMARY KEY, parent INT); INSERT INTO items VALUES (1, 1), (2, 2), (3, NULL)";

/// The declared lock of `items`. It has all that could end a literal or be taken for a placeholder.
pub(crate) const ITEMS_LOCK: &str = r"주문'\%s$$/{parent}";

/// On `accounts` as 0.1.2 has installed it.
pub(crate) const BEFORE_THE_UPGRADE: &str = "
    unnamed 50 | 7; DELETE FROM accounts WHERE id = 8 | accepted";

/// The same, once another table has brought the routines of this release.
pub(crate) const BESIDE_A_NEWER_TABLE: &str = "
    advance g=51       | 7 | accepted
    write g=51         | 7 | accepted
    write g=50         | 7 | stale
    unnamed 51         | 7 | accepted
    write g=51 h=60    | 7 | no fence";

pub(crate) const AFTER_THE_UPGRADE: &str = r"
    # Rows and tombstones keep their fences, and clients with and without names share them.
    advance g=50       | 7 | stale
    write g=49         | INSERT INTO accounts (id) VALUES (8) | stale
    advance g=52       | 7 | accepted
    unnamed 51         | 7 | stale
    unnamed 53         | 7 | accepted
    write g=52         | 7 | stale

    # A transfer checks each row against its own lock, whichever fence is higher.
    advance a=200      | 1 | accepted
    advance b=1        | 2 | accepted
    write a=200 b=1    | UPDATE accounts SET balance = balance + 1 WHERE id IN (1, 2) | accepted
    advance b=2        | 2 | accepted
    write a=200 b=1    | 1 | accepted
    write a=200 b=1    | 2 | stale
    write b=2 a=199    | 1 | stale
    write a=200 b=1    | DELETE FROM accounts WHERE id = 2 | stale
    write a=200 b=2    | DELETE FROM accounts WHERE id = 2 | accepted
    write a=200 b=1    | INSERT INTO accounts (id) VALUES (2) | stale
    write a=200 b=2    | INSERT INTO accounts (id) VALUES (2) | accepted
    advance b=1        | 2 | stale
    advance b=3        | 2 | accepted

    # A row that its lock has advanced rejects other locks. Names are bytes.
    write a=200        | 2 | wrong lock
    write a=200 B=9 bb=9 | DELETE FROM accounts WHERE id = 2 | wrong lock
    write b=3          | 2 | accepted

    # The wrong lock advances the row: the holder's read is out of date, but nobody is locked out, and no old fence returns.
    advance a=200      | 2 | accepted
    write b=3          | 2 | wrong lock
    advance b=2        | 2 | stale
    advance b=4        | 2 | accepted
    write b=4          | 2 | accepted
    advance a=199      | 2 | stale

    # The wrong lock comes first, or creates the row.
    write a=200        | 3; INSERT INTO accounts (id) VALUES (9) | accepted
    write a=199        | 9 | stale
    write c=1          | 3 | accepted
    advance i=1        | 9 | accepted
    write a=200        | 3 | wrong lock
    write a=199        | 3 | stale

    # A row keeps its lock when its key changes.
    advance d=5        | 4 | accepted
    write a=200 d=5    | UPDATE accounts SET id = 40 WHERE id = 4 | accepted
    write d=4          | 40 | stale
    write a=200        | 40 | wrong lock
    write d=4          | INSERT INTO accounts (id) VALUES (4) | stale
    write e=1          | INSERT INTO accounts (id) VALUES (4) | accepted

    # Maintenance keeps fence and lock, unless it resets the fence.
    advance f=7        | 5; 6 | accepted
    bypass             | 5; DELETE FROM accounts WHERE id = 6 | accepted
    write f=6          | 5 | stale
    write f=6          | INSERT INTO accounts (id) VALUES (6) | stale
    write a=200        | 5 | wrong lock
    bypass             | UPDATE accounts SET fence = 0 WHERE id = 5 | accepted
    write e=1          | 5 | accepted

    # A table that knows its locks rejects even the first change under another one.
    advance 주문'\%s$$/1=200 | UPDATE items SET fence = fence WHERE id IN (1, 2) | wrong lock
    write 주문'\%s$$/1=200   | DELETE FROM items WHERE id = 2 | wrong lock
    write a=1 주문'\%s$$/1=200 | INSERT INTO items (id, parent) VALUES (4, 1), (5, 5) | accepted
    write 주문'\%s$$/1=199   | DELETE FROM items WHERE id = 4 | stale
    write 주문'\%s$$/1=200   | UPDATE items SET parent = 2 WHERE id IN (1, 3) | accepted
    write 주문'\%s$$/1=200   | UPDATE items SET parent = 1 WHERE id = 1 | wrong lock
    write 주문'\%s$$/2=1     | UPDATE items SET parent = 1 WHERE id = 1 | accepted
    write 주문'\%s$$/1=200   | DELETE FROM items WHERE id = 1 | accepted";

/// On `accounts` as 0.1.3 has installed it. It leaves each kind of record.
pub(crate) const UNDER_0_1_3: &str = "
    advance a=200      | 1; 2; 3 | accepted
    advance b=5        | 2 | accepted
    write a=200        | DELETE FROM accounts WHERE id = 3 | accepted
    write c=100        | INSERT INTO accounts (id) VALUES (9), (10), (11) | accepted
    unnamed 50         | 4; DELETE FROM accounts WHERE id = 5 | accepted";

pub(crate) const AFTER_0_1_3: &str = "
    # All records count as before.
    write a=199        | 1 | stale
    write b=5          | 1 | wrong lock
    advance a=199      | 2 | stale
    write b=5          | 2 | accepted
    write a=199        | INSERT INTO accounts (id) VALUES (3) | stale
    write c=99         | 9 | stale
    advance d=49       | 4 | stale
    write d=49         | INSERT INTO accounts (id) VALUES (5) | stale

    # A fence without a name binds the row's own lock, also if another lock has created the row.
    unnamed 105        | 9 | accepted
    advance d=104      | 9 | stale
    write c=300        | 9 | accepted
    advance d=104      | 9 | stale
    advance d=105      | 9 | accepted

    # The fence of the creator does not bind such a fence, but that of a lock that has advanced the row does.
    advance e=2        | 10 | accepted
    unnamed 3          | 10 | accepted
    write e=2          | 10 | stale
    advance a=200      | 11 | accepted
    advance e=3        | 11 | accepted
    unnamed 199        | 11 | stale

    # A fence without a name binds only the lease under which the row is written.
    write e=3 d=105    | 9; 10 | accepted

    # A row that another lock has created again still rejects the old holder.
    write a=201        | DELETE FROM accounts WHERE id = 1 | accepted
    write c=100        | INSERT INTO accounts (id) VALUES (1) | accepted
    write c=100 a=200  | 1 | stale
    unnamed 200        | 1 | stale

    # A row takes the fences of its earlier locks to its new key.
    write b=5          | UPDATE accounts SET id = 20 WHERE id = 2 | accepted
    advance a=199      | 20 | stale

    # A reset row forgets its lock.
    bypass             | UPDATE accounts SET fence = 0 WHERE id = 20 | accepted
    unnamed 300        | 20 | accepted
    advance f=299      | 20 | stale";

pub(crate) struct Step {
    pub(crate) line: &'static str,
    /// With the calls that set the fences, and without `BEGIN` and `COMMIT`.
    pub(crate) statements: Vec<String>,
    pub(crate) outcome: &'static str,
}

/// `call` is the keyword that calls a routine, and `literal` quotes a text.
pub(crate) fn steps(story: &'static str, call: &str, literal: fn(&str) -> String) -> Vec<Step> {
    let step = |line: &'static str| {
        let parts: Vec<_> = line.split('|').map(str::trim).collect();
        let (mode, leases) = parts[0].split_once(' ').unwrap_or((parts[0], ""));
        let fences = leases.split(' ').map(|lease| match (mode, lease.split_once('=')) {
            ("advance", Some((lock, fence))) => format!("{call} fencepost_advance({}, {fence})", literal(lock)),
            ("write", Some((lock, fence))) => format!("{call} fencepost_add_fence({}, {fence})", literal(lock)),
            ("unnamed", None) => format!("{call} fencepost_set_fence({lease})"),
            ("bypass", None) => format!("{call} fencepost_bypass_fence()"),
            _ => panic!("{line}"),
        });
        let writes = parts[1].split("; ").map(|statement| match statement.parse::<u32>() {
            Ok(id) => format!("UPDATE accounts SET balance = balance + 1 WHERE id = {id}"),
            Err(_) => statement.to_owned(),
        });
        Step { line, statements: fences.chain(writes).collect(), outcome: parts[2] }
    };
    story.lines().filter(|line| line.contains('|')).map(step).collect()
}
