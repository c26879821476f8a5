CREATE TABLE alembic_version (
    version_num VARCHAR(32) NOT NULL, 
    CONSTRAINT alembic_version_pkc PRIMARY KEY (version_num)
);

-- Running upgrade  -> 95128dd69644

CREATE TABLE users (
    id INTEGER NOT NULL, 
    email TEXT, 
    PRIMARY KEY (id)
);

CREATE TABLE orders (
    id INTEGER NOT NULL, 
    user_id INTEGER NOT NULL, 
    cents INTEGER, 
    PRIMARY KEY (id), 
    FOREIGN KEY(user_id) REFERENCES users (id) ON DELETE CASCADE
);

INSERT INTO alembic_version (version_num) VALUES ('95128dd69644') RETURNING version_num;

-- Running upgrade 95128dd69644 -> bfb76b55c96f

CREATE TABLE _alembic_tmp_users (
    id INTEGER NOT NULL, 
    email TEXT NOT NULL, 
    PRIMARY KEY (id)
);

INSERT INTO _alembic_tmp_users (id, email) SELECT users.id, users.email 
FROM users;

DROP TABLE users;

ALTER TABLE _alembic_tmp_users RENAME TO users;

CREATE UNIQUE INDEX users_email ON users (email);

UPDATE alembic_version SET version_num='bfb76b55c96f' WHERE alembic_version.version_num = '95128dd69644';

-- Running upgrade bfb76b55c96f -> 7ff2b3a7e64e

CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;

UPDATE orders SET cents = cents + 1;

UPDATE alembic_version SET version_num='7ff2b3a7e64e' WHERE alembic_version.version_num = 'bfb76b55c96f';

