// Uses Payload's Local API, and writes all its results to a file: node payload.js write|read FILE
import { writeFileSync } from "node:fs";
import { getPayload } from "payload";
import config from "./payload.config.js";

const [action, file] = process.argv.slice(2);
const payload = await getPayload({ config });
const authors = { collection: "authors" };
const posts = { collection: "posts" };
const results = {};
const countAuthors = async (req) => (await payload.count({ ...authors, req })).totalDocs;

async function write() {
  const ada = await payload.create({ ...authors, data: { email: "ada@example.org" } });
  const bo = await payload.create({ ...authors, data: { email: "bo@example.org" } });
  results.duplicate = await payload
    .create({ ...authors, data: { email: ada.email } })
    .catch((error) => ({ name: error.name, code: error.cause?.code, message: error.cause?.message }));

  for (const [n, title] of ["Anvils", "Bolts", "Crème brûlée"].entries()) {
    const tags = [{ id: `tag-${n}`, tag: title.toLowerCase() }];
    const data = { title, author: ada.id, reviewers: [bo.id, ada.id], tags, details: { n } };
    results[title] = await payload.create({ ...posts, data: { ...data, _status: "published" } });
  }
  const { id } = results.Anvils;
  results.updated = await payload.update({ ...posts, id, data: { author: bo.id } });
  results.byRelation = await payload.find({ ...posts, where: { "author.email": { like: "bo@" } } });
  results.byJson = await payload.find({ ...posts, where: { "details.n": { equals: 2 } } });
  results.secondPage = await payload.find({ ...posts, sort: "-title", limit: 2, page: 2 });

  await payload.update({ ...posts, id, draft: true, data: { title: "Axes" } });
  results.published = await payload.findByID({ ...posts, id });
  results.drafts = await payload.find({ ...posts, draft: true, sort: "title" });
  const history = await payload.findVersions({ ...posts, where: { parent: { equals: id } }, sort: "id" });
  results.restored = await payload.restoreVersion({ ...posts, id: history.docs[0].id });

  for (const end of ["rollbackTransaction", "commitTransaction"]) {
    const req = { transactionID: await payload.db.beginTransaction() };
    await payload.create({ ...authors, req, data: { email: `${end}@example.org` } });
    const inside = await countAuthors(req);
    const outside = await countAuthors();
    await payload.db[end](req.transactionID);
    results[end] = { inside, outside, after: await countAuthors() };
  }

  results.deletedPost = await payload.delete({ ...posts, id: results.Bolts.id });
  results.deletedAuthor = await payload.delete({ ...authors, id: bo.id });
}

if (action === "write") await write();
results.authors = await payload.find({ ...authors, sort: "id" });
results.posts = await payload.find({ ...posts, sort: "id", depth: 0 });
results.versions = await payload.findVersions({ ...posts, sort: "id", depth: 0 });
writeFileSync(file, JSON.stringify(results));
// `payload.destroy()` does not close the client, whose WebSocket would keep the process alive.
process.exit();
