// Sends requests to the gateway that served this page, with the key of the viewer (the signed-in
// user).
import { parse, stringify, useEffect, useRef, useState } from "./vendor/core.js";

const KEY = "torpor.key";
// The pause after a poll is at least this many times as long as the poll took, up to a minute.
// So slow polls leave the node time for its other work.
const REST = 10;

/**
 * The signed-in user: the response of `whoami`, plus the flags `operator`, `admin` and `manages`
 * (an admin or operator API key for all databases). The console uses the flags only to hide
 * controls. The gateway enforces the permissions.
 */
export const viewer = {};

export const signedIn = () => sessionStorage.getItem(KEY) !== null;

/**
 * Checks the key with the gateway, fills in `viewer`, and stores the key for this tab only. The key
 * is never put in a cookie, so no other site can make the browser send it.
 */
export async function signIn(key = sessionStorage.getItem(KEY)) {
  if (!/^[!-~]+$/.test(key)) throw new Error("This is neither an API key nor a token.");
  const who = await request("admin/whoami", { key });
  const operator = who.scope === "operator";
  const admin = operator || who.scope === "admin";
  const apiKey = operator || /^[0-9a-f]{8}$/.test(who.key);
  Object.assign(viewer, who, { operator, admin, manages: admin && apiKey && who.databases === "*" });
  sessionStorage.setItem(KEY, key);
}

/**
 * Forgets the key and reloads the page, so that no rows or SQL drafts remain in memory. The sign-in
 * form then shows `reason`.
 */
export function signOut(reason = "") {
  sessionStorage.clear();
  if (reason) sessionStorage.setItem("torpor.reason", reason);
  location.reload();
}

/**
 * Sends a request to `/v1/<path>`, and resolves to the decoded response. It rejects with an Error
 * whose `type` is the problem's type, and whose `unknown` is true if the request may have taken
 * effect.
 */
async function request(path, { key, query, body, app, headers, signal, decode = JSON.parse }) {
  const given = Object.entries(query ?? {}).filter(([, value]) => (value ?? "") !== "");
  let response, text;
  try {
    response = await fetch(`../v1/${path}${given.length ? `?${new URLSearchParams(given)}` : ""}`, {
      method: body ? "POST" : "GET",
      body: body && stringify(body),
      cache: "no-store",
      signal,
      headers: {
        Authorization: `Bearer ${key ?? sessionStorage.getItem(KEY)}`,
        ...(app && { "X-Torpor-Application": app }),
        ...headers,
      },
    });
    text = await response.text();
  } catch {
    throw Object.assign(new Error("The gateway does not respond."), { unknown: true });
  }
  if (response.ok) return decode(text);
  let problem = { detail: `The response has the status ${response.status}.`, may_have_committed: true };
  if (response.headers.get("content-type")?.includes("problem+json")) problem = JSON.parse(text);
  if (response.status === 401 && !key && signedIn()) signOut(problem.detail);
  throw Object.assign(new Error(problem.detail), { type: problem.type?.match(/[\w-]*$/)[0], unknown: problem.may_have_committed });
}

/** Sends requests to the management API, under /v1/admin/. */
export const admin = {
  get: (path, query, signal) => request(`admin/${path}`, { query, signal }),
  post: (path, body) => request(`admin/${path}`, { body }),
  queryAll: (body, signal) => request("admin/database/query-all", { body, signal, decode: parse }),
};

/**
 * Returns an object whose methods call the endpoints of one database. If `at` names a point in the
 * database's history, `read` and `run` see that earlier state.
 */
export function database(app, name, at) {
  // With this header, no pending migration is applied first, so the viewer can fix the data on
  // which one fails. Responses are decoded with `parse`, which keeps the digits and the type of
  // each number.
  const headers = { "X-Torpor-Schema": "any" };
  const statement = (path, body, signal) =>
    request(`database/${path}`, { app, headers, signal, decode: parse, body: { database: name, at, format: "rows", ...body } });

  /**
   * Runs a query without waking the database. If the database cannot be read while it hibernates,
   * the error has a function `wake`, so that the page can offer to wake it.
   */
  async function read(sql, args, signal, tries = 3) {
    try {
      return await statement("query", { sql, args, wake: "never" }, signal);
    } catch (error) {
      if (error.type !== "hibernating") throw error;
      if (tries === 1) throw Object.assign(error, { wake: () => statement("query", { sql: "SELECT 1", wake: true }) });
      // A database becomes readable only when it is sealed, a moment after it hibernates.
      await new Promise((resolve) => setTimeout(resolve, 250));
      return read(sql, args, signal, tries - 1);
    }
  }
  return {
    app,
    name,
    at,
    title: `${app}/${name}`,
    get: (path, query, signal) => request(`database/${path}`, { app, signal, query: { database: name, ...query } }),
    post: (path, body) => request(`database/${path}`, { app, body: { database: name, ...body } }),
    read,
    run: (sql, args) => statement("sql", { sql, args, wake: false }),
    preview: (sql) => statement("sql", { sql, wake: false, dry_run: true }).then((response) => response.preview),
    revert: (which) => request("database/revert", { app, decode: parse, body: { database: name, ...which } }),
    writtenRows: (which) => request("database/history-rows", { app, decode: parse, query: { database: name, ...which } }),
  };
}

/**
 * Resolves to all databases that the viewer's key can access. Each has only {app, name}, unless
 * `viewer.manages` is true.
 */
export async function allDatabases(signal, progress) {
  if (!viewer.manages) {
    const { databases } = await request("database/list", { signal });
    return databases.map((name) => ({ app: viewer.app, name }));
  }
  return allPages("database/list", signal, progress);
}

/**
 * Fetches all pages of a listing of the management API, and resolves to their items. Between pages,
 * `progress` gets the items so far.
 */
export async function allPages(path, signal, progress) {
  let [found, cursor] = [[], ""];
  do {
    const page = await admin.get(path, { cursor }, signal);
    found = found.concat(page.items);
    if ((cursor = page.next_cursor)) progress?.(found);
  } while (cursor);
  return found;
}

/**
 * A hook that runs `load(signal, progress)` whenever `inputs` change. If `every` is given, it
 * repeats the load at that interval in ms while the tab is visible.
 * Returns {data, error, loading, reload}. While `loading`, `data` is partial or belongs to the
 * earlier inputs. After a failed poll, `data` keeps its last value and `error` is set.
 */
export function useLoad(load, inputs, every = 0) {
  const [round, setRound] = useState(0);
  const [state, setState] = useState({});
  const complete = useRef(false);
  const wanted = JSON.stringify([round, inputs]);
  useEffect(() => {
    const stop = new AbortController();
    const show = (next) => stop.signal.aborted || setState(next);
    let timer, data;
    async function once() {
      const began = performance.now();
      if (data === undefined || !document.hidden) {
        try {
          data = await load(stop.signal, (part) => complete.current || show({ data: part }));
          complete.current = true;
          show({ data, wanted });
        } catch (error) {
          show({ data, error, wanted });
        }
      }
      const rest = Math.min(REST * (performance.now() - began), 60_000);
      if (every && !stop.signal.aborted) timer = setTimeout(once, Math.max(every, rest));
    }
    once();
    return () => (stop.abort(), clearTimeout(timer));
  }, [wanted]);
  const loading = state.wanted !== wanted;
  return { data: state.data, error: loading ? undefined : state.error, loading, reload: () => setRound((n) => n + 1) };
}
