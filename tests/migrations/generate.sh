#!/bin/bash
# Writes tests/migrations/folders/ with the real tools, and asks each of them whether a database
# that Torpor has migrated is up to date: generate.sh [WORK]. It needs Node.js 22, npm, and .venv.
#
# Every folder has three migrations: two tables; a rebuild of the parent table; a trigger and changed
# rows. TOOL.first.sql and TOOL.last.sql are dumps of a database that the tool itself has migrated.
# Prisma is 6, whose schema engine is in the npm package. Prisma 7 writes the same folders.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
out=$root/tests/migrations/folders work=${1:-$(mktemp -d)}
export PATH=$work/node_modules/.bin:$root/.venv/bin:$PATH PYTHONPATH=$root PYTHONDONTWRITEBYTECODE=1
export CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/true PRISMA_QUERY_ENGINE_LIBRARY=/bin/true
mkdir -p "$work"; cd "$work"
[ -d node_modules ] || npm install --ignore-scripts --no-audit --no-fund drizzle-kit@0.31.11 \
    drizzle-orm@0.45.4 @libsql/client@0.18.0 prisma@6.19 @prisma/adapter-libsql@6.19 dbmate@2.36.0
rm -rf "$out" project; mkdir -p "$out" project; cd project

dump() { python -c 'import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).iterdump(), sep="\n")' "$DB" >"$out/$1.sql"; }
ours() { export DB=$PWD/ours-$1.db; python -m tests.migrations.sandbox "$out/$1" "$DB"; echo "== $1 on Torpor's"; }
trigger="CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END"
update="UPDATE orders SET cents = cents + 1"

export DB=$PWD/drizzle.db
echo 'export default { dialect: "turso", schema: "./schema.ts", out: "./drizzle", dbCredentials: { url: `file:${process.env.DB}`, authToken: "-" } };' >drizzle.config.ts
schema() {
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
schema ""; drizzle-kit generate --name tables; drizzle-kit migrate; dump drizzle.first
sed -i 's/"turso"/"sqlite"/; s/, authToken: "-"//' drizzle.config.ts # this dialect rebuilds the table
schema ".notNull().unique()"; drizzle-kit generate --name email_is_required
drizzle-kit generate --custom --name trigger
printf '\n%s;\n--> statement-breakpoint\n%s\n' "$trigger" "$update" >>drizzle/0002_trigger.sql
drizzle-kit migrate; dump drizzle.last
rm drizzle/meta/*_snapshot.json; cp -r drizzle "$out"
ours drizzle; before=$(sha256sum "$DB"); drizzle-kit migrate; [ "$before" = "$(sha256sum "$DB")" ]

export DB=$PWD/prisma.db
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

export DB=$PWD/dbmate.db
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

export DB=$PWD/alembic.db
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
echo "All four tools consider Torpor's databases up to date."
