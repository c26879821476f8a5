// Better Auth on a free port of loopback, which it prints. Each provider is below /NAME.
// The payload is as careless as an application can make it: it has every field of the user, who may
// set most, and names the database after the slug that the user gave the organization.
import { createServer } from "node:http";
import { betterAuth } from "better-auth";
import { memoryAdapter } from "better-auth/adapters/memory";
import { toNodeHandler } from "better-auth/node";
import { jwt, organization } from "better-auth/plugins";

const KEYS = {
  EdDSA: {},
  ES256: { keyPairConfig: { alg: "ES256" } },
  RS256: { keyPairConfig: { alg: "RS256" } },
  PS256: { keyPairConfig: { alg: "PS256" } },
  rotating: { rotationInterval: 1 },
};
const FIELDS = ["app", "scope", "row_limit", "database_id", "generation", "iss", "aud"];
const TABLES = ["user", "session", "account", "verification", "jwks", "organization", "member"];

function provider(origin, name) {
  const tables = Object.fromEntries([...TABLES, "invitation"].map((table) => [table, []]));
  const definePayload = ({ user, session }) => {
    const { slug } = tables.organization.find(({ id }) => id === session.activeOrganizationId);
    return { ...user, database: `t-${slug}` };
  };
  return betterAuth({
    baseURL: origin,
    basePath: `/${name}`,
    secret: crypto.randomUUID() + crypto.randomUUID(),
    database: memoryAdapter(tables),
    emailAndPassword: { enabled: true },
    rateLimit: { enabled: false },
    telemetry: { enabled: false },
    user: {
      additionalFields: Object.fromEntries(
        FIELDS.map((field) => [field, { type: "json", required: false }]),
      ),
    },
    plugins: [
      organization(),
      jwt({ jwks: KEYS[name], jwt: { issuer: name, audience: "torpor", definePayload } }),
    ],
  });
}

const server = createServer().listen(0, "127.0.0.1", () => {
  const origin = `http://127.0.0.1:${server.address().port}`;
  const handlers = new Map(
    Object.keys(KEYS).map((name) => [name, toNodeHandler(provider(origin, name))]),
  );
  server.on("request", (request, response) => {
    handlers.get(request.url.split("/")[1])(request, response);
  });
  console.log(origin);
});
