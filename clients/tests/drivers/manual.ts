// What the examples of docs/languages/node.md take for granted. scripts/testing/test-clients appends them, for the type
// check.

declare function ship(fence: bigint, signal: AbortSignal): Promise<void>;
declare function runImport(term: bigint, signal: AbortSignal): Promise<void>;
declare function routeTo(address: string | undefined): void;
declare function cleanUp(tick: Date, signal: AbortSignal): Promise<void>;
declare function reprice(total: number): Promise<number>;
declare function render(): Promise<void>;
declare function sendInvitation(address: string, options: { idempotencyKey: string }): Promise<string>;
declare function transfer(signal: AbortSignal): Promise<void>;
declare function book(transaction: unknown, room: number): Promise<void>;
declare function respond(order: unknown): void;
declare const account: string;
declare const requestId: string;
declare const cart: { item: string };
declare const purchases: typeof import("./manual-order.js").purchases;
declare const db: import("drizzle-orm/node-postgres").NodePgDatabase;
declare const server: import("node:http").Server;
