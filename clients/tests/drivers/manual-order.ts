// scripts/testing/test-clients appends the order of docs/languages/node.md. The arguments are the account and the request's id.

import { drizzle } from "drizzle-orm/node-postgres";
import { pgTable, serial, text } from "drizzle-orm/pg-core";

export const db = drizzle({ connection: { connectionString: process.env.DATABASE_URL, allowExitOnIdle: true } });
export const purchases = pgTable("purchases", { id: serial(), item: text() });
export const [account = "", requestId] = process.argv.slice(2);
export const cart = { item: "tea" };
export const respond = (order: unknown) => console.log(JSON.stringify(order));
