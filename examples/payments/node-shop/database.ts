import postgres from "postgres";

export const DATABASE_URL = String(process.env.DATABASE_URL);
export const sql = postgres(DATABASE_URL);
