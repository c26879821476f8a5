// Runs all of Better Auth's published adapter suites on the database of the guide's example.
import { createKyselyAdapter, kyselyAdapter } from "@better-auth/kysely-adapter";
import * as suites from "@better-auth/test-utils/adapter";
import { getMigrations } from "better-auth/db/migration";
import { auth } from "./auth.js";

const { kysely, databaseType, transaction } = await createKyselyAdapter(auth.options);

// The suites change the schema between their tests, and expect to begin with empty tables.
async function runMigrations(options) {
  for (const table of await kysely.introspection.getTables()) {
    await kysely.schema.dropTable(table.name).execute();
  }
  const migrations = await getMigrations({ ...options, database: auth.options.database });
  await migrations.runMigrations();
}

const { execute } = await suites.testAdapter({
  adapter: () => kyselyAdapter(kysely, { type: databaseType, transaction }),
  runMigrations,
  tests: [
    suites.normalTestSuite(),
    suites.transactionsTestSuite(),
    suites.authFlowTestSuite(),
    suites.numberIdTestSuite(),
    suites.joinsTestSuite(),
    suites.uuidTestSuite(),
    suites.caseInsensitiveTestSuite(),
  ],
});
execute();
