#!/bin/bash
# Writes tests/node/migrations/folders/ with the real tools, and asks each of them whether a database
# that Torpor has migrated is up to date: generate.sh WORK [TOOL...]. It needs Node.js 26, npm, Go
# and .venv. sqlx and Diesel would have to be compiled, so their statements are copied from their sources.
#
# Every folder has three migrations: two tables; a rebuild of the parent table; a trigger and changed
# rows. TOOL.first.sql and TOOL.last.sql are dumps of a database that the tool itself has migrated.
# Prisma is 6, whose schema engine is in the npm package. Prisma 7 writes the same folders.
# The bodies of the with_TOOL functions are not indented, because their texts become the files.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
out=$root/tests/node/migrations/folders work=$1; shift
export PATH=$work/bin:$work/node_modules/.bin:$root/.venv/bin:$PATH PYTHONPATH=$root PYTHONDONTWRITEBYTECODE=1
export CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/true PRISMA_QUERY_ENGINE_LIBRARY=/bin/true
export GOBIN=$work/bin WRANGLER_SEND_METRICS=false

npm_install() { npm install --prefix . --ignore-scripts --no-audit --no-fund "$@"; PATH=$PWD/node_modules/.bin:$PATH; }
dump() { python -c 'import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).iterdump(), sep="\n")' "$DB" >"$out/$1.sql"; }
ours() { export DB=$PWD/ours-$1.db; python -m tests.node.migrations.sandbox "$out/$1" "$DB"; echo "== $1 on Torpor's"; }
trigger="CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END"
update="UPDATE orders SET cents = cents + 1"
tables="CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
CREATE TABLE orders (id INTEGER PRIMARY KEY, user_id INTEGER NOT NULL REFERENCES users ON DELETE CASCADE, cents INTEGER);"
rebuild="CREATE TABLE users2 (id INTEGER PRIMARY KEY, email TEXT NOT NULL);
INSERT INTO users2 SELECT * FROM users;
DROP TABLE users;
ALTER TABLE users2 RENAME TO users;
CREATE UNIQUE INDEX users_email ON users (email);"

drizzle_schema() {
    cat >schema.ts <<END
import { sqliteTable, integer, text } from "drizzle-orm/sqlite-core";
export const users = sqliteTable("users", { id: integer().primaryKey(), email: text()$1 });
export const orders = sqliteTable("orders", {
  id: integer().primaryKey(),
  user_id: integer().notNull().references(() => users.id, { onDelete: "cascade" }),
  cents: integer(),
});
END
}

with_drizzle() {
npm_install drizzle-kit@0.31.11 drizzle-orm@0.45.4 @libsql/client@0.18.0
echo 'export default { dialect: "turso", schema: "./schema.ts", out: "./drizzle", dbCredentials: { url: `file:${process.env.DB}`, authToken: "-" } };' >drizzle.config.ts
drizzle_schema ""; drizzle-kit generate --name tables; drizzle-kit migrate; dump drizzle.first
sed -i 's/"turso"/"sqlite"/; s/, authToken: "-"//' drizzle.config.ts # this dialect rebuilds the table
drizzle_schema ".notNull().unique()"; drizzle-kit generate --name email_is_required
drizzle-kit generate --custom --name trigger
printf '\n%s;\n--> statement-breakpoint\n%s\n' "$trigger" "$update" >>drizzle/0002_trigger.sql
drizzle-kit migrate; dump drizzle.last
rm drizzle/meta/*_snapshot.json; cp -r drizzle "$out"
ours drizzle; before=$(sha256sum "$DB"); drizzle-kit migrate; [ "$before" = "$(sha256sum "$DB")" ]
}

with_prisma() {
npm_install prisma@6.19 @prisma/adapter-libsql@6.19
cat >prisma.config.ts <<'END'
import { PrismaLibSQL } from "@prisma/adapter-libsql";
export default {
  experimental: { adapter: true }, engine: "js", schema: "schema.prisma", migrations: { path: "prisma" },
  adapter: async () => new PrismaLibSQL({ url: `file:${process.env.DB}` }),
};
END
schema() {
    cat >"$1" <<END
datasource db {
  provider = "sqlite"
  url      = "file:unused.db"
}
model users {
  id     Int @id @default(autoincrement())
  email  $2
  orders orders[]
}
model orders {
  id      Int   @id @default(autoincrement())
  user_id Int
  cents   Int?
  user    users @relation(fields: [user_id], references: [id], onDelete: Cascade)
}
END
}
schema old.prisma "String?"; schema schema.prisma "String @unique"
step() { mkdir -p "prisma/$1"; cat >"prisma/$1/migration.sql"; }
prisma migrate diff --from-empty --to-schema-datamodel old.prisma --script | step 20260101000000_tables
prisma migrate deploy; dump prisma.first
prisma migrate diff --from-schema-datamodel old.prisma --to-schema-datamodel schema.prisma --script |
    step 20260102000000_email_is_required
printf '%s;\n%s;\n' "$trigger" "$update" | step 20260103000000_trigger
prisma migrate deploy; dump prisma.last; cp -r prisma "$out"
ours prisma; prisma migrate status; prisma migrate deploy | grep "No pending migrations"
}

with_dbmate() {
npm_install dbmate@2.36.0
mate() { dbmate --url "sqlite:$DB" --migrations-dir dbmate --no-dump-schema "$@"; }
step() {
    sleep 1; mate new "$1"
    python -c 'import sys; f = open(sys.argv[1], "r+"); t = f.read(); f.seek(0); f.write(t.replace("up\n", sys.argv[2], 1) + sys.argv[3])' dbmate/*_"$1".sql "up$2"$'\n' "$3"$'\n'
}
step tables "
CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
CREATE TABLE orders (id INTEGER PRIMARY KEY, user_id INTEGER NOT NULL REFERENCES users ON DELETE CASCADE, cents INTEGER);" \
    "DROP TABLE orders; DROP TABLE users;"
mate up; dump dbmate.first
step email_is_required " transaction:false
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
VACUUM;" "DROP INDEX users_email;"
step trigger $'\n'"$trigger;"$'\n'"$update;" "DROP TRIGGER lower_email;"
mate up; dump dbmate.last; cp -r dbmate "$out"
ours dbmate; mate status --exit-code
}

with_alembic() {
alembic init revisions >/dev/null
sed -i 's|^config = context.config|&\nimport os; config.set_main_option("sqlalchemy.url", "sqlite:///" + os.environ["DB"])|' revisions/env.py
step() {
    alembic revision -m "$1" >/dev/null
    python -c 'import sys; t = open(sys.argv[1]).read(); open(sys.argv[1], "w").write(t.replace("    pass\n", sys.stdin.read(), 1))' revisions/versions/*_"$1".py
}
columns='sa.Column("id", sa.Integer, primary_key=True), sa.Column("email", sa.Text)'
step tables <<END
    op.create_table("users", $columns)
    parent = sa.ForeignKey("users.id", ondelete="CASCADE")
    op.create_table("orders", sa.Column("id", sa.Integer, primary_key=True), sa.Column("user_id", sa.Integer, parent, nullable=False), sa.Column("cents", sa.Integer))
END
alembic upgrade head; dump alembic.first
step email_is_required <<END
    with op.batch_alter_table("users", copy_from=sa.Table("users", sa.MetaData(), $columns)) as users:
        users.alter_column("email", nullable=False)
        users.create_index("users_email", ["email"], unique=True)
END
step trigger <<END
    op.execute("""$trigger""")
    op.execute("$update")
END
alembic upgrade head; dump alembic.last
mkdir "$out/alembic"; alembic upgrade head --sql >"$out/alembic/upgrade.sql"
ours alembic; alembic current | grep "(head)"
}

with_drizzle-1() {
npm_install drizzle-kit@1.0.0-rc.5-ab785fc drizzle-orm@1.0.0-rc.5-ab785fc @libsql/client@0.18.0
echo 'export default { dialect: "sqlite", schema: "./schema.ts", out: "./drizzle-1", dbCredentials: { url: `file:${process.env.DB}` } };' >drizzle.config.ts
drizzle_schema ""; drizzle-kit generate --name tables; drizzle-kit migrate; dump drizzle-1.first
drizzle_schema ".notNull().unique()"; sleep 1; drizzle-kit generate --name email_is_required
sleep 1; drizzle-kit generate --custom --name trigger
printf '\n%s;\n--> statement-breakpoint\n%s\n' "$trigger" "$update" >>"$(echo drizzle-1/*_trigger)/migration.sql"
drizzle-kit migrate; dump drizzle-1.last
cp -r drizzle-1 "$out"; for snapshot in "$out"/drizzle-1/*/snapshot.json; do echo {} >"$snapshot"; done
ours drizzle-1; before=$(sha256sum "$DB"); drizzle-kit migrate; [ "$before" = "$(sha256sum "$DB")" ]
}

with_goose() {
[ -x "$GOBIN/goose" ] || go install github.com/pressly/goose/v3/cmd/goose@v3.30.2
step() { printf -- '-- +goose Up\n%s\n\n-- +goose Down\n%s\n' "$2" "$3" >"goose/$1.sql"; }
mkdir goose; step 00001_tables "$tables" "DROP TABLE orders; DROP TABLE users;"
goose -dir goose sqlite3 "$DB" up; dump goose.first
step 00002_email_is_required "$rebuild" "DROP INDEX users_email;"
step 00003_trigger "-- +goose StatementBegin"$'\n'"$trigger"$'\n-- +goose StatementEnd\n'"$update;" "DROP TRIGGER lower_email;"
goose -dir goose sqlite3 "$DB" up; dump goose.last; cp -r goose "$out"
ours goose; goose -dir goose sqlite3 "$DB" up 2>&1 | grep "no migrations to run"
}

pair() { echo "$2" >"$1.up.sql"; echo "$3" >"$1.down.sql"; }

with_golang-migrate() {
[ -x "$GOBIN/migrate" ] || go install -tags sqlite github.com/golang-migrate/migrate/v4/cmd/migrate@v4.20.1
up() { migrate -path golang-migrate -database "sqlite://$DB" up; }
mkdir golang-migrate; pair golang-migrate/000001_tables "$tables" "DROP TABLE orders; DROP TABLE users;"
up; dump golang-migrate.first
pair golang-migrate/000002_email_is_required "$rebuild" "DROP INDEX users_email;"
pair golang-migrate/000003_trigger "$trigger; $update;" "DROP TRIGGER lower_email;"
up; dump golang-migrate.last; cp -r golang-migrate "$out"
# These files do not show their tool, so Torpor keeps the tool's table only where it exists.
DB=ours-golang-migrate.db sql <"$out/golang-migrate.first.sql"; ours golang-migrate; up 2>&1 | grep "no change"
}

sql() { python -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.stdin.read())' "$DB"; }

with_sqlx() { # sqlx-sqlite 0.8.6, src/migrate.rs
sql <<END
CREATE TABLE IF NOT EXISTS _sqlx_migrations (
    version BIGINT PRIMARY KEY,
    description TEXT NOT NULL,
    installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP,
    success BOOLEAN NOT NULL,
    checksum BLOB NOT NULL,
    execution_time BIGINT NOT NULL
);
END
step() {
    pair "sqlx/$1_$2" "$3" "$4"
    echo "$3 INSERT INTO _sqlx_migrations ( version, description, success, checksum, execution_time )
        VALUES ($1, '${2//_/ }', TRUE, x'$(sha384sum <"sqlx/$1_$2.up.sql" | cut -d' ' -f1)', -1)" | sql
}
mkdir sqlx; step 20260101000000 tables "$tables" "DROP TABLE orders; DROP TABLE users;"; dump sqlx.first
step 20260102000000 email_is_required "$rebuild" "DROP INDEX users_email;"
step 20260103000000 trigger "$trigger; $update;" "DROP TRIGGER lower_email;"
dump sqlx.last; cp -r sqlx "$out"
}

with_diesel() { # diesel 2.4.1, src/migration/setup_migration_table.sql
sql <<END
CREATE TABLE IF NOT EXISTS __diesel_schema_migrations (
       version VARCHAR(50) PRIMARY KEY NOT NULL,
       run_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP
);
END
step() {
    mkdir -p "diesel/$1_$2"; echo "$3" >"diesel/$1_$2/up.sql"; echo "$4" >"diesel/$1_$2/down.sql"
    echo "$3 INSERT INTO __diesel_schema_migrations (version) VALUES ('${1//-/}')" | sql
}
step 2026-01-01-000000-0000 tables "$tables" "DROP TABLE orders; DROP TABLE users;"; dump diesel.first
step 2026-01-02-000000-0000 email_is_required "$rebuild" "DROP INDEX users_email;"
step 2026-01-03-000000-0000 trigger "$trigger; $update;" "DROP TRIGGER lower_email;"
dump diesel.last; cp -r diesel "$out"
}

with_wrangler() {
command -v wrangler || npm_install wrangler@4.86.0
echo '{"name": "x", "d1_databases": [{"binding": "DB", "database_name": "db", "database_id": "0", "migrations_dir": "wrangler"}]}' >wrangler.json
step() { wrangler d1 migrations create db "$1"; echo "$2" >>"$(echo wrangler/*_"$1".sql)"; }
# An export of D1 lacks the table that its emulator keeps for itself.
apply() {
    wrangler d1 migrations apply db --local
    python -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1]).backup(db := sqlite3.connect(sys.argv[2])); db.execute("DROP TABLE IF EXISTS _cf_METADATA")' .wrangler/state/v3/d1/*/????????????????*.sqlite "$DB"
}
mkdir wrangler; step tables "$tables"; apply; dump wrangler.first
step email_is_required "$rebuild"; step trigger "$trigger;"$'\n'"$update;"
apply; dump wrangler.last; cp -r wrangler "$out"
ours wrangler; emulated=$(echo .wrangler/state/v3/d1/*/????????????????*.sqlite); rm -f "$emulated"-*; cp "$DB" "$emulated"
wrangler d1 migrations list db --local | grep "No migrations to apply"
}

[ $# -gt 0 ] || set -- drizzle drizzle-1 prisma dbmate alembic goose golang-migrate sqlx diesel wrangler
for tool; do
    rm -rf "${out:?}/$tool" "$work/project"; mkdir -p "$work/project"
    (cd "$work/project"; export DB=$PWD/$tool.db; "with_$tool")
done
