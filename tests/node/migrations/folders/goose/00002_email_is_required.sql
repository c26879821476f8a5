-- +goose Up
CREATE TABLE users2 (id INTEGER PRIMARY KEY, email TEXT NOT NULL);
INSERT INTO users2 SELECT * FROM users;
DROP TABLE users;
ALTER TABLE users2 RENAME TO users;
CREATE UNIQUE INDEX users_email ON users (email);

-- +goose Down
DROP INDEX users_email;
