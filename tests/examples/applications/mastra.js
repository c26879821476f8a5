// Uses Mastra's storage, and writes all its results to a file: node mastra.js FILE
import { writeFileSync } from "node:fs";
import { Mastra } from "@mastra/core";
import { createStep, createWorkflow } from "@mastra/core/workflows";
import { z } from "zod";
import { storage } from "./mastra-storage.js";

const schemas = { inputSchema: z.any(), outputSchema: z.any() };
const approve = createStep({
  id: "approve",
  ...schemas,
  execute: async ({ inputData, resumeData, suspend }) =>
    resumeData ? { ...inputData, ...resumeData } : suspend({ question: "Refund?" }),
});
const refund = createWorkflow({ id: "refund", ...schemas }).then(approve).commit();
const mastra = new Mastra({ storage, workflows: { refund } });
const memory = await mastra.getStorage().getStore("memory");
const workflows = await mastra.getStorage().getStore("workflows");
const results = {};

const resourceId = "ada";
const day = (n) => new Date(Date.UTC(2024, 0, n));
for (const [n, id] of ["billing", "travel"].entries()) {
  const dates = { createdAt: day(n + 1), updatedAt: day(n + 1) };
  await memory.saveThread({ thread: { id, resourceId, title: id, metadata: { n }, ...dates } });
}
results.renamed = await memory.updateThread({ id: "travel", title: "Zürich", metadata: { open: true } });
results.threads = await memory.listThreads({ filter: { resourceId } });
results.byMetadata = await memory.listThreads({ filter: { metadata: { open: true } } });

const messages = [1, 2, 3, 4, 5, 6].map((n) => ({
  id: `m${n}`,
  threadId: n < 6 ? "billing" : "travel",
  resourceId,
  role: n % 2 ? "user" : "assistant",
  content: { format: 2, parts: [{ type: "text", text: `It's "message" ${n} 🦔` }] },
  createdAt: day(n),
}));
await memory.saveMessages({ messages });
results.secondPage = await memory.listMessages({ threadId: "billing", perPage: 2, page: 1 });
const include = [{ id: "m4", withPreviousMessages: 1, withNextMessages: 1 }];
results.withContext = await memory.listMessages({ threadId: "billing", perPage: 1, include });
results.edited = await memory.updateMessages({ messages: [{ id: "m2", content: { metadata: { liked: true } } }] });
await memory.deleteMessages(["m1"]);
await memory.deleteThread({ threadId: "travel" });
results.remaining = await memory.listMessagesById({ messageIds: messages.map(({ id }) => id) });
await memory.updateResource({ resourceId, workingMemory: "Prefers trains." });
results.resource = await memory.getResourceById({ resourceId });

const key = { workflowName: "refund", runId: "first" };
const run = await refund.createRun({ runId: key.runId });
await run.start({ inputData: { cents: 1250 } });
results.suspended = await workflows.loadWorkflowSnapshot(key);
results.waiting = await workflows.listWorkflowRuns({ status: "suspended" });
await run.resume({ step: approve, resumeData: { approved: true } });
results.finished = await workflows.loadWorkflowSnapshot(key);
await workflows.deleteWorkflowRunById(key);
results.deleted = await workflows.listWorkflowRuns({});

writeFileSync(process.argv[2], JSON.stringify(results));
await mastra.shutdown();
