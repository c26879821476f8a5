-- migrate:up transaction:false
PRAGMA foreign_keys = OFF;
BEGIN;
CREATE TABLE users2 (id INTEGER PRIMARY KEY, email TEXT NOT NULL);
INSERT INTO users2 SELECT * FROM users;
DROP TABLE users;
ALTER TABLE users2 RENAME TO users;
CREATE UNIQUE INDEX users_email ON users (email);
PRAGMA foreign_key_check;
COMMIT;
PRAGMA foreign_keys = ON;
VACUUM;


-- migrate:down

DROP INDEX users_email;
