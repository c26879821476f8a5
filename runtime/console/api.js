// Requests to the gateway that served this page, with the viewer's own key.
import { parse, stringify, useEffect, useRef, useState } from "./vendor/core.js";

const KEY = "torpor.key";
const REST = 10; // A poll waits at least so many times as long as it took: the node has other work.

/** The response of `whoami`, and what follows from it. It only hides controls: the gateway decides. */
export const viewer = {};

export const signedIn = () => sessionStorage.getItem(KEY) !== null;

/** The key stays in this tab. It is in no cookie, so no other site can make a browser send it. */
export async function signIn(key = sessionStorage.getItem(KEY)) {
  if (!/^[!-~]+$/.test(key)) throw new Error("This is neither an API key nor a token.");
  const who = await request("admin/whoami", { key });
  const operator = who.scope === "operator";
  const admin = operator || who.scope === "admin";
  const apiKey = operator || /^[0-9a-f]{8}$/.test(who.key);
  Object.assign(viewer, who, { operator, admin, manages: admin && apiKey && who.databases === "*" });
  sessionStorage.setItem(KEY, key);
}

/** Reloads, so that no row and no draft stays in memory. */
export function signOut(reason = "") {
  sessionStorage.clear();
  if (reason) sessionStorage.setItem("torpor.reason", reason);
  location.reload();
}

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

/** The management API. */
export const admin = {
  get: (path, query, signal) => request(`admin/${path}`, { query, signal }),
  post: (path, body) => request(`admin/${path}`, { body }),
  queryAll: (body, signal) => request("admin/database/query-all", { body, signal, decode: parse }),
};

/** The endpoints of one database. `at`: a point in its history, which `read` and `run` then see. */
export function database(app, name, at) {
  // Numbers keep their digits and their type. No migration is applied first, so the data that fails one can be fixed.
  const headers = { "X-Torpor-Schema": "any" };
  const statement = (path, body, signal) =>
    request(`database/${path}`, { app, headers, signal, decode: parse, body: { database: name, at, format: "rows", ...body } });

  /** Wakes nothing. An error with `wake` offers to do so. */
  async function read(sql, args, signal, tries = 3) {
    try {
      return await statement("query", { sql, args, wake: "never" }, signal);
    } catch (error) {
      if (error.type !== "hibernating") throw error;
      if (tries === 1) throw Object.assign(error, { wake: () => statement("query", { sql: "SELECT 1", wake: true }) });
      await new Promise((resolve) => setTimeout(resolve, 250)); // a database is sealed a moment after it hibernates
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

/** All databases that the key opens. Only a key that manages gets more than their names. */
export async function allDatabases(signal, progress) {
  if (!viewer.manages) {
    const { databases } = await request("database/list", { signal });
    return databases.map((name) => ({ app: viewer.app, name }));
  }
  return allPages("database/list", signal, progress);
}

/** The items of all pages of a listing of the management API. */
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
 * Runs `load(signal, progress)` whenever `inputs` change, and then every `every` ms while the tab is visible.
 * Returns {data, error, loading, reload}. While `loading`, `data` is partial or that of the earlier inputs.
 * A poll that fails leaves its last `data` beside the `error`.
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
