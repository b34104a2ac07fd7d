export type { DatabaseAdapter, SendStatement } from "./adapter.js";
export type { DrizzleTransaction } from "./adapters/drizzle.js";
export type { KyselyTransaction } from "./adapters/kysely.js";
export type { PgConnection } from "./adapters/pg.js";
export { Fencepost, type Leader } from "./client.js";
export {
  AccessDeniedError,
  BusyError,
  CommitUnknownError,
  FencepostError,
  type Holder,
  InvalidRequestError,
  LeaseLostError,
  StaleError,
  UnavailableError,
} from "./errors.js";
export type { FencedOptions, FencedWork } from "./fenced.js";
export type { FencedRow, LeasedRow } from "./fenced-row.js";
export type { Jsonified, NotStored } from "./jsonified.js";
export type { Leadership, Lease, Run } from "./lease.js";
export type { Database, OpenTransaction, TransactionOf } from "./libraries.js";
export { metrics } from "./metrics.js";
export { createOnceTable, type OnceTableOptions } from "./once-table.js";
export type {
  AcquireOptions,
  CampaignOptions,
  ClientOptions,
  LeadOptions,
  LockOptions,
  OnceOptions,
  OpenOptions,
  ScheduleOptions,
  SeveralOptions,
} from "./options.js";
export {
  type FenceTableOptions,
  fenceTable,
  type MigrateOptions,
  migrate,
  type TableOptions,
  unfenceTable,
} from "./schema.js";
export type { Several } from "./several.js";
export type { Testing } from "./testing.js";
export { type TransactionLockOptions, transactionLock } from "./transaction-lock.js";
export { type TransactionOnceOptions, transactionOnce } from "./transaction-once.js";
export type { Observable } from "./unfinished.js";
export type { Returned, Work } from "./work.js";
