export { Fencepost, type Leader } from "./client.js";
export type { DrizzleTransaction, KyselyTransaction, PgConnection } from "./drivers.js";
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
export type { Database, FencedWork, TransactionOf } from "./fenced.js";
export type { FencedRow } from "./fenced-row.js";
export type { Jsonified, NotStored } from "./json.js";
export type { Leadership, Lease, Run } from "./lease.js";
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
export type { Work } from "./work.js";
