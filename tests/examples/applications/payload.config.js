// A blog. With SCHEMA=2 an author has a further field, and a post's title has a default. For the
// latter Payload rebuilds the table of the posts, to which others refer with ON DELETE CASCADE.
import { buildConfig } from "payload";
import { db } from "./payload-db.js";

const changed = process.env.SCHEMA === "2";

const authors = {
  slug: "authors",
  fields: [
    { name: "email", type: "email", unique: true },
    ...(changed ? [{ name: "karma", type: "number", defaultValue: 7 }] : []),
  ],
};
const posts = {
  slug: "posts",
  versions: { drafts: true },
  fields: [
    { name: "title", type: "text", ...(changed && { defaultValue: "Untitled" }) },
    { name: "author", type: "relationship", relationTo: "authors" },
    { name: "reviewers", type: "relationship", relationTo: "authors", hasMany: true },
    { name: "tags", type: "array", fields: [{ name: "tag", type: "text" }] },
    { name: "details", type: "json" },
  ],
};

export default buildConfig({
  db,
  collections: [authors, posts],
  secret: "only for this test",
  telemetry: false,
  typescript: { autoGenerate: false },
});
