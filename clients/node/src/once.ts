import { Endpoint } from "./endpoint.js";
import { throwWithHttpStatus, throwWithoutHttpStatus } from "./http-status.js";
import { type Jsonified, parseExactly } from "./json.js";
import { type Lease, RenewedLease } from "./lease.js";
import type { Leasing } from "./leasing.js";
import type { OnceOptions } from "./options.js";
import { type Reply, STORE_TIMEOUT_MS, TIMEOUT_MS, type Transport } from "./transport.js";
import type { Work } from "./work.js";

/** Returns the stored result of `key`, or else runs `work` under the key's lease, and stores what it returns. */
export async function runOnce<T>(
  leasing: Leasing,
  transport: Transport,
  key: string,
  options: OnceOptions,
  work: Work<Lease, T>,
): Promise<Jsonified<T>> {
  const begun = await begin(leasing, transport, key, options).catch((error) =>
    error === options.signal?.reason ? throwWithoutHttpStatus(error) : throwWithHttpStatus(error),
  );
  if (!(begun instanceof RenewedLease)) return (parseExactly(begun.text) as { result: Jsonified<T> }).result;
  const holder = leasing.nesting.holding([`once/${key}`], work);
  // Only errors about the key or the store get an `httpStatus`, so the last `catch` must recognize that of the work.
  // The work may also pass on the loss of this lease, which is about the key.
  let errorOfWork: unknown;
  const noteError = (error: unknown) => {
    if (!begun.isOwnLoss(error)) errorOfWork = error;
    return throwWithoutHttpStatus(error);
  };
  return begun
    .run(async () => begun.keep<T>(await holder(begun).catch(noteError)))
    .catch((error) => (error === errorOfWork ? Promise.reject(error) : throwWithHttpStatus(error)));
}

/** Returns the lease for the work, or else the reply with its result. */
async function begin(
  leasing: Leasing,
  transport: Transport,
  key: string,
  options: OnceOptions,
): Promise<RenewedLease | Reply> {
  const endpoint = new Endpoint(transport, "once", key);
  const accept = async (reply: Reply) => ("at_unix_ms" in reply.body ? reply : leasing.hold(endpoint, reply, "leave"));
  // Even a call that does not wait for the key waits for the store.
  const extraTimeMs = options.waitMs === 0 ? STORE_TIMEOUT_MS - TIMEOUT_MS : 0;
  return await leasing.acquire(endpoint, "begin", options, accept, extraTimeMs);
}
