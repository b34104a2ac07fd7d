export { Fencepost, type Leader } from "./client.js";
export {
  AccessDeniedError,
  BusyError,
  FencepostError,
  type Holder,
  InvalidRequestError,
  LeaseLostError,
  UnavailableError,
} from "./errors.js";
export type { Jsonified, NotStored } from "./json.js";
export type { Leadership, Lease, Run } from "./lease.js";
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
export type { Several } from "./several.js";
export type { Work } from "./work.js";
