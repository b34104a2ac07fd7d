// scripts/testing/test-clients appends the `transaction` for Prisma of docs/languages/node-databases.md.

import { poolOf } from "../src/libraries.js";

export const pool = poolOf(String(process.env.DATABASE_URL), { max: 4 });
