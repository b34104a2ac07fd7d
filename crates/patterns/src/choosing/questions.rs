//! The questions of the tree.

use super::{Choice, Next, Question, answers::*};

/// The first question.
pub static TREE: &Question = &Question {
    word: "shared",
    asks: "Do several processes change the same thing?",
    since: "Inside one process, a mutex is enough.",
    choices: &[
        Choice {
            word: "no",
            says: "each has its own data, only reads, or only appends without conflicts",
            next: Next::Answer(&NO_LOCK),
        },
        Choice { word: "yes", says: "two processes can change it at the same time", next: Next::Ask(&NEED) },
    ],
};

static NEED: Question = Question {
    word: "need",
    asks: "What do the processes share?",
    since: "If the data is in one PostgreSQL database, try `transaction` first. Most of the other cases can be \
            solved without a lock.",
    choices: &[
        Choice { word: "state", says: "a value, such as a balance, a row or a file", next: Next::Ask(&WHERE) },
        Choice {
            word: "request",
            says: "a request or message that can arrive twice and must take effect once",
            next: Next::Answer(&ONCE),
        },
        Choice { word: "pieces", says: "a queue of tasks, each for one worker", next: Next::Answer(&CLAIM) },
        Choice { word: "rate", says: "a limit on how often something may happen", next: Next::Answer(&RATE) },
        Choice { word: "job", says: "one job, or one leader, at a time", next: Next::Ask(&BREACH) },
        Choice {
            word: "workflow",
            says: "a job in a workflow engine, such as Temporal",
            next: Next::Answer(&WORKFLOW_ID),
        },
        Choice {
            word: "transaction",
            says: "data in one PostgreSQL database, which one transaction reads and then changes",
            next: Next::Answer(&TRANSACTION_LOCK),
        },
    ],
};

static WHERE: Question = Question {
    word: "conditional",
    asks: "Does its store have atomic conditional writes?",
    since: "PostgreSQL, Redis, etcd and ZooKeeper can compare and write in one step, with a statement, a script or a \
            transaction. If your program reads, compares and then writes, another one can get in between.",
    choices: &[
        Choice {
            word: "yes",
            says: "one store keeps the whole value, and accepts a condition with the write",
            next: Next::Answer(&CONDITIONAL_UPDATE),
        },
        Choice {
            word: "no",
            says: "it is a file, a device or a third-party service, or spans stores",
            next: Next::Ask(&SPLIT),
        },
    ],
};

static SPLIT: Question = Question {
    word: "split",
    asks: "Can each part of it belong to one process for a long time?",
    since: "The owner of a part can then change it without taking a lock for every change.",
    choices: &[
        Choice {
            word: "yes",
            says: "each part has a key, such as an account, a customer or a file",
            next: Next::Answer(&PARTITION),
        },
        Choice { word: "no", says: "every process must be able to change every part", next: Next::Ask(&BREACH) },
    ],
};

static BREACH: Question = Question {
    word: "breach",
    asks: "What does it cost if two processes do it at once for some seconds?",
    since: "A lock between processes is a lease, and a process that was paused may not notice that its lease has \
            expired. So a lock makes two holders rare, but not impossible.",
    choices: &[
        Choice {
            word: "work",
            says: "work is done twice, or somebody gets two mails",
            next: Next::Answer(&EFFICIENCY_LOCK),
        },
        Choice { word: "data", says: "data is lost or wrong, or money is spent", next: Next::Ask(&CHECKS) },
    ],
};

static CHECKS: Question = Question {
    word: "checks",
    asks: "Can the resource reject a write with an older fencing token?",
    since: "A fencing token, or fence, is a number that rises with each grant of a lock. Only the resource can use it \
            to recognise a late write.",
    choices: &[
        Choice {
            word: "yes",
            says: "you control the table, key, file or service, or a proxy for it",
            next: Next::Answer(&FENCED_LOCK),
        },
        Choice { word: "no", says: "it accepts every write", next: Next::Answer(&UNCHECKED) },
    ],
};
