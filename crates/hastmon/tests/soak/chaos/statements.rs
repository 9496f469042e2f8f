//! The statements of the chaos test's clients. None gives other values on a replica.
//!
//! A client knows nothing about the tables, because a fault can leave the outcome of a statement unknown. It goes on
//! after an error, and some statements create whatever is missing.

use hastmon_harness::random::Random;

/// How often a script is chosen, and its statements. `$t` and `$u` are two of the `TABLES`, and `$n` is an ID.
pub(super) type Script = (usize, &'static str);

const TABLES: [&str; 3] = ["items", "stock", "offers"];
/// With so few IDs, statements often meet existing rows, and the tables stay small.
const IDS: usize = 200;

/// The defaults differ between servers, so a replica must get them from the log.
const SCHEMA: &str =
    "CREATE TABLE model (id int PRIMARY KEY, amount int NOT NULL DEFAULT 5, note varchar(40) DEFAULT 'none',
        token char(36) DEFAULT uuid(), changed timestamp(6) NOT NULL DEFAULT now(6) ON UPDATE now(6), body blob);
    CREATE TABLE stock LIKE model; CREATE TABLE offers LIKE model;
    CREATE TABLE customers (id int PRIMARY KEY, name varchar(40) DEFAULT uuid(), visits int DEFAULT 0);
    CREATE TABLE carts (id serial PRIMARY KEY, customer int, slot int UNIQUE, price double DEFAULT rand(),
        CONSTRAINT owner FOREIGN KEY (customer) REFERENCES customers (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE remarks (id int PRIMARY KEY, cart bigint unsigned,
        CONSTRAINT subject FOREIGN KEY (cart) REFERENCES carts (id) ON DELETE SET NULL);
    CREATE TABLE journal (customer int, what varchar(40), at datetime(6) DEFAULT now(6));
    CREATE TABLE views (id int PRIMARY KEY, total int DEFAULT 1) ENGINE=Aria;
    CREATE TRIGGER count_visit BEFORE UPDATE ON customers FOR EACH ROW SET NEW.visits = OLD.visits + 1";

pub(super) const DDL: &[Script] = &[
    (4, "CREATE TABLE IF NOT EXISTS $t LIKE model"),
    (1, "DROP TABLE $t; CREATE TABLE $t LIKE model"),
    (1, "TRUNCATE $t"),
    (2, "ALTER TABLE $t ADD extra int DEFAULT $n AFTER id"),
    (2, "ALTER TABLE $t DROP extra"),
    (1, "ALTER TABLE $t ADD added datetime(6) DEFAULT now(6), ALGORITHM=COPY"),
    (1, "ALTER TABLE $t DROP added, ALGORITHM=COPY"),
    (2, "CREATE INDEX by_amount ON $t (amount)"),
    (2, "DROP INDEX by_amount ON $t"),
    (1, "ALTER TABLE $t MODIFY amount bigint NOT NULL DEFAULT $n, ALGORITHM=COPY"),
    (1, "OPTIMIZE TABLE $t"),
    (2, "RENAME TABLE $t TO swapped, $u TO $t, swapped TO $u"),
    (1, "DROP TABLE IF EXISTS next, previous; CREATE TABLE next LIKE $t; RENAME TABLE $t TO previous, next TO $t"),
    (2, "CREATE TABLE report (PRIMARY KEY (id), mark char(36) DEFAULT uuid()) SELECT id, rand() AS share FROM $u"),
    (2, "DROP TABLE report"),
    (2, "CREATE OR REPLACE TABLE totals (PRIMARY KEY (seq)) SELECT seq, uuid() AS mark FROM seq_1_to_3000"),
    (2, "ALTER TABLE totals FORCE, ALGORITHM=COPY"),
    (1, "CREATE OR REPLACE TABLE $t LIKE model"),
    (1, "CREATE OR REPLACE VIEW large AS SELECT id FROM model WHERE amount > $n"),
    (1, "ALTER TABLE carts FORCE"),
    (1, "TRUNCATE journal"),
    // Routines are rows of an Aria table, and so are the rights that their creator gets.
    (3, "CREATE OR REPLACE PROCEDURE tidy() DELETE FROM journal WHERE customer = $n"),
    (
        1,
        "DROP TRIGGER IF EXISTS note_cart;
         CREATE TRIGGER note_cart AFTER INSERT ON carts FOR EACH ROW
         INSERT journal (customer, what) VALUES (NEW.customer, uuid())",
    ),
];

pub(super) const DML: &[Script] = &[
    (3, "INSERT INTO $t (id) VALUES ($n)"),
    (3, "INSERT IGNORE INTO $t (id, amount) SELECT seq + $n, rand() * 100 FROM seq_1_to_20"),
    (3, "REPLACE INTO $t (id, note) VALUES ($n, uuid())"),
    (2, "REPLACE INTO $t (id, body) SELECT id, repeat(token, 300) FROM $u WHERE id BETWEEN $n AND $n + 3"),
    (3, "INSERT INTO $t (id) VALUES ($n), ($n + 1) ON DUPLICATE KEY UPDATE amount = amount + 1, note = NULL"),
    (2, "UPDATE $t SET amount = rand() * 100, token = DEFAULT WHERE id > $n LIMIT 10"),
    (2, "UPDATE $t JOIN $u USING (id) SET $t.amount = $u.amount + 1, $u.note = $t.token WHERE id % 10 = $n % 10"),
    (1, "DELETE FROM $t WHERE id > $n LIMIT 5"),
    (4, "INSERT INTO views (id) VALUES ($n) ON DUPLICATE KEY UPDATE total = total + 1"),
    (1, "DELETE $t FROM $t JOIN $u USING (id) WHERE $u.amount = $n"),
    (3, "INSERT IGNORE INTO customers (id) VALUES ($n); REPLACE INTO carts (customer, slot) VALUES ($n, $n % 50)"),
    (2, "REPLACE INTO remarks SELECT $n, max(id) FROM carts"),
    (2, "UPDATE IGNORE customers SET id = $n ORDER BY rand() LIMIT 1"),
    (1, "REPLACE INTO customers (id) VALUES ($n)"),
    (1, "DELETE FROM customers WHERE id >= $n LIMIT 2"),
    (1, "UPDATE journal SET what = 'seen' WHERE customer < $n; DELETE FROM journal WHERE customer > $n LIMIT 1"),
    (
        2,
        "BEGIN; REPLACE INTO $t (id) VALUES ($n); SAVEPOINT half; DELETE FROM $u; ROLLBACK TO half;
         UPDATE $u SET amount = amount + 1 WHERE id < $n; DO SLEEP(0.05); COMMIT",
    ),
];

fn expand(text: &str, table: &str, other: &str, id: usize) -> Vec<String> {
    let text = text.replace("$t", table).replace("$u", other).replace("$n", &id.to_string());
    text.split(';').map(|statement| statement.trim().to_owned()).collect()
}

/// The statements of a script, for random tables and rows.
pub(super) fn draw((_, text): &Script, random: &mut Random) -> Vec<String> {
    let first = random.below(TABLES.len());
    let second = (first + 1 + random.below(TABLES.len() - 1)) % TABLES.len();
    expand(text, TABLES[first], TABLES[second], random.below(IDS))
}

/// The schema and all scripts, in an order in which each succeeds in a new database.
pub(super) fn each_once() -> Vec<String> {
    let scripts = DDL.iter().chain(DML).map(|(_, text)| *text);
    [SCHEMA].into_iter().chain(scripts).flat_map(|text| expand(text, TABLES[0], TABLES[1], 1)).collect()
}
