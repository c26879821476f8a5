// Loads the data of a page, and shows when it is missing or out of date.
import { RequestError } from "./api.js";
import { Button, Empty, Failure, moment, Notice, sentence, toast } from "./ui.js";
import { html, useEffect, useRef, useState } from "./vendor/core.js";

// The pause after a poll is at least this many times as long as the poll took, up to LONGEST_REST_MS.
// So slow polls leave the node time for its other work.
const REST = 2;
const LONGEST_REST_MS = 10_000;
const LATE_MS = 5000; // Polled data is called old if its next poll is late by this much.

/**
 * @template T
 * @typedef {object} Load
 * @property {T} [data] While `loading`, this is partial or belongs to the earlier inputs. After a
 *   failed poll, it keeps its last value.
 * @property {Error} [error]
 * @property {number} [oldSince] When `data` was loaded, in Unix seconds, if it is out of date.
 * @property {boolean} loading
 * @property {() => void} reload
 */

/**
 * A hook that runs `load` whenever `inputs` change. If `every` is given, it repeats the load at that
 * interval in ms while the tab is visible.
 * @template T
 * @param {(signal: AbortSignal, progress: (part: T) => void) => Promise<T>} load
 * @param {unknown[]} inputs
 * @returns {Load<T>}
 */
export function useLoad(load, inputs, every = 0) {
  /** @typedef {{data?: T, error?: Error, oldSince?: number, wanted?: string}} State */
  const [round, setRound] = useState(0);
  const [state, setState] = useState(/** @type {State} */ ({}));
  const wasComplete = useRef(false);
  const wanted = JSON.stringify([round, inputs]);

  useEffect(() => {
    const stop = new AbortController();
    /** @type {State} */
    let shown = {};
    let loadedAt = 0;
    let pollTimer = 0;
    let lateTimer = 0;

    /** @param {State} next */
    function show(next) {
      shown = next;
      if (!stop.signal.aborted) {
        setState(next);
      }
    }

    /** @param {T} data */
    function showPart(data) {
      if (!wasComplete.current) {
        show({ data });
      }
    }

    async function attempt() {
      try {
        const data = await load(stop.signal, showPart);
        wasComplete.current = true;
        loadedAt = Date.now() / 1000;
        show({ data, wanted });
        clearTimeout(lateTimer);
        if (every) {
          lateTimer = setTimeout(() => show({ ...shown, oldSince: loadedAt }), every + LATE_MS);
        }
      } catch (error) {
        const data = loadedAt ? shown.data : undefined;
        show({ data, error: /** @type {Error} */ (error), oldSince: loadedAt, wanted });
      }
    }

    async function poll() {
      const began = performance.now();
      if (!loadedAt || !document.hidden) {
        await attempt();
      }
      if (every && !stop.signal.aborted) {
        const rest = Math.min(REST * (performance.now() - began), LONGEST_REST_MS);
        pollTimer = setTimeout(poll, Math.max(every, rest));
      }
    }

    poll();
    return () => {
      stop.abort();
      clearTimeout(pollTimer);
      clearTimeout(lateTimer);
    };
  }, [wanted]);

  const loading = state.wanted !== wanted;
  return {
    data: state.data,
    error: loading ? undefined : state.error,
    oldSince: state.oldSince,
    loading,
    reload: () => setRound((number) => number + 1),
  };
}

/**
 * Shows that a load is under way, has failed, or is out of date. It shows nothing otherwise.
 * @param {{of: Load<unknown>}} props
 */
export function Pending({ of }) {
  if (of.oldSince) {
    const cause = of.error ? sentence(of.error.message) : "A newer state has not arrived yet.";
    return html`<${Notice} tone="warn">This is the state of ${moment(of.oldSince)}. ${cause}<//>`;
  }
  if (of.error instanceof RequestError && of.error.wake) {
    return html`<${Asleep} wake=${of.error.wake} onAwake=${of.reload} />`;
  }
  if (of.error) {
    const retry = html`<${Button} onClick=${of.reload}>Try again<//>`;
    return html`<${Failure} error=${of.error} action=${retry} />`;
  }
  return !of.data && html`<p class="pending" role="status">Loading…</p>`;
}

/** @param {{wake: () => Promise<unknown>, onAwake: () => void}} props */
function Asleep({ wake, onAwake }) {
  const [waking, setWaking] = useState(false);

  async function clicked() {
    setWaking(true);
    try {
      await wake();
      onAwake();
    } catch (error) {
      toast(/** @type {Error} */ (error).message, "bad");
    }
    setWaking(false);
  }

  const button = html`<${Button} kind="primary" icon="Sun" off=${waking} onClick=${clicked}>Wake it<//>`;
  return html`
    <${Empty} icon="Moon" title="Wake this database to browse it" action=${button}>
      That is normal if it was awake when its nodes were stopped, or if it has moved to the bucket.
      Your programs wake it by themselves.
    <//>`;
}
