// Talks to the node: questions, and the orders of buttons.

import { $, h, say } from "./elements.js";

const QUESTION_MS = 10_000;
const ORDER_MS = 40_000;
const OUTCOME_MS = 6000;
const CONSEQUENCES = {
  Drop: "Its clients lose it at once. For up to 7 days, torpor undrop brings it back.",
  Decommission: "Its databases move to other machines while it goes on serving.",
};
export const LOCKED = "For the buttons, open the link that “torpor console” prints.";

export const mayOrder = () => sessionStorage.getItem("key") !== null;

/** Keep the key of a link for this tab, and take it out of the address, which people share. */
export function takeKey() {
  if (!location.hash.startsWith("#key=")) return;
  if (isSecureContext) sessionStorage.setItem("key", location.hash.slice("#key=".length));
  history.replaceState(null, "", location.pathname + location.search);
}

export async function request(path, options) {
  const reply = await fetch(`api/${path}`, { signal: AbortSignal.timeout(QUESTION_MS), ...options });
  const answer = await reply.json();
  if (reply.status === 401) sessionStorage.removeItem("key");
  if (!reply.ok) throw new Error(answer.detail, { cause: reply.status });
  return answer;
}

/** `subject`: the name of the database or machine that the order is about. */
export function orderButton(label, subject, order) {
  const attributes = {
    class: label === "Drop" ? "button danger" : "button",
    "aria-label": `${label} ${subject}`,
    "data-order": JSON.stringify({ label, subject, order }),
    disabled: !mayOrder(),
    title: !mayOrder() && LOCKED,
  };
  return h("button", attributes, label);
}

export async function sendOrder({ label, subject, order }) {
  if (label in CONSEQUENCES && !(await confirmed(label, subject))) return;
  showOutcome(`${label} ${subject}…`, ORDER_MS);
  try {
    const { detail } = await request("orders", {
      method: "POST",
      headers: { Authorization: `Bearer ${sessionStorage.getItem("key")}` },
      body: JSON.stringify(order),
      signal: AbortSignal.timeout(ORDER_MS),
    });
    showOutcome(detail, OUTCOME_MS);
  } catch (error) {
    const unknown = "The node did not answer. It may have happened all the same.";
    showOutcome(error.cause < 500 ? `Rejected: ${error.message}` : unknown, 3 * OUTCOME_MS);
  }
}

function confirmed(label, subject) {
  const dialog = $("confirm");
  say("question", `${label} ${subject}?`);
  say("consequence", CONSEQUENCES[label]);
  say("yes", label);
  $("typed").value = dialog.returnValue = "";
  $("yes").disabled = true;
  $("typed").oninput = () => ($("yes").disabled = $("typed").value.trim() !== subject);
  dialog.showModal();
  return new Promise((resolve) => (dialog.onclose = () => resolve(dialog.returnValue === "yes")));
}

let hiding;

function showOutcome(text, forMs) {
  say("outcome", text);
  $("outcome").hidePopover(); // what is shown last lies on top
  $("outcome").showPopover();
  clearTimeout(hiding);
  hiding = setTimeout(() => $("outcome").hidePopover(), forMs);
}
