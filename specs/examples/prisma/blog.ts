// A small blog on Prisma. It needs DATABASE_URL and DATABASE_TOKEN.
import { PrismaLibSql } from "@prisma/adapter-libsql";
import { PrismaClient } from "./generated/client.ts";

const adapter = new PrismaLibSql({
  url: process.env.DATABASE_URL!,
  authToken: process.env.DATABASE_TOKEN,
});
const prisma = new PrismaClient({ adapter });

const email = "ada@example.org";
const ada = await prisma.user.upsert({ where: { email }, create: { email }, update: { email } });
const post = await prisma.post.create({
  data: { title: "Notes", createdAt: new Date("2024-01-02T03:04:05Z"), authorId: ada.id },
});
console.log(`${post.title}, written at ${post.createdAt.toISOString()}`);

const liked = await prisma.$transaction(async (tx) => {
  const { likes } = await tx.post.findUniqueOrThrow({ where: { id: post.id } });
  return tx.post.update({ where: { id: post.id }, data: { likes: likes + 1 } });
});
console.log(`likes: ${liked.likes}`);

try {
  await prisma.user.create({ data: { email, posts: { create: { title: "Again" } } } });
} catch (error) {
  // The adapter gives the code P2002 only for a local file.
  if (!String(error).includes("UNIQUE constraint failed: User.email")) throw error;
  console.log("that address is taken");
}

await prisma.user.delete({ where: { email } });
console.log(`posts after their author has left: ${await prisma.post.count()}`);
await prisma.$disconnect();
