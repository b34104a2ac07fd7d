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
export type { Jsonified, NotStored } from "./json/jsonified.js";
export type { Leadership, Lease, Run } from "./lease/lease.js";
export type { Several } from "./lease/several.js";
export { metrics } from "./metrics.js";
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
export type { DatabaseAdapter, SendStatement } from "./postgres/adapters/adapter.js";
export type { DrizzleTransaction } from "./postgres/adapters/drizzle.js";
export type { KyselyTransaction } from "./postgres/adapters/kysely.js";
export type { Database, OpenTransaction, TransactionOf } from "./postgres/adapters/libraries.js";
export type { PgConnection } from "./postgres/adapters/pg-client.js";
export type { FencedOptions, FencedWork } from "./postgres/fenced/call.js";
export type { FencedRow, LeasedRow } from "./postgres/fenced/rows.js";
export { createOnceTable, type OnceTableOptions } from "./postgres/once/table.js";
export { type TransactionOnceOptions, transactionOnce } from "./postgres/once/transaction-once.js";
export {
  type FenceTableOptions,
  fenceTable,
  type MigrateOptions,
  migrate,
  type TableOptions,
  unfenceTable,
} from "./postgres/schema.js";
export { type TransactionLockOptions, transactionLock } from "./postgres/transaction-lock.js";
export type { Testing } from "./testing.js";
export type { Observable } from "./work/unfinished.js";
export type { Returned, Work } from "./work/work.js";
