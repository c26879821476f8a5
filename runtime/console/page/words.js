// How states, sizes and times are shown.

export const KINDS = {
  awake: "awake",
  asleep: "asleep",
  replacing: "replacing",
  degraded: "under-replicated",
  unavailable: "cannot answer",
  quarantined: "quarantined",
};
const PHASES = { active: "awake", idle: "awake", hibernating: "asleep" };

export const phaseOf = (phase) => PHASES[phase] ?? phase;
/** What is wrong with a database matters more than whether it sleeps. */
export function kindOf({ health, state }) {
  return health === "healthy" || (health === "degraded" && state === "replacing") ? phaseOf(state) : health;
}

export const count = new Intl.NumberFormat("en", { maximumFractionDigits: 1 }).format;
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

export function size(bytes) {
  if (!bytes) return "–";
  const power = Math.min(4, Math.floor(Math.log2(bytes) / 10));
  return `${count(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function ago(seconds) {
  for (const [unit, length] of Object.entries({ d: 86400, h: 3600, min: 60, s: 1 })) {
    if (seconds >= 2 * length) return `${Math.floor(seconds / length)} ${unit} ago`;
  }
  return "just now";
}

export const lastUsed = (row) => (row.last_used ? ago(Date.now() / 1000 - row.last_used) : "–");
