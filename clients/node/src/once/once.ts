import { hasCode } from "../errors.js";
import type { Jsonified } from "../json/jsonified.js";
import { type Lease, RenewedLease } from "../lease/lease.js";
import type { Leasing } from "../lease/leasing.js";
import { resultOf } from "../lease/stored-result.js";
import { type OnceOptions, toFields } from "../options.js";
import { Endpoint } from "../service/endpoint.js";
import { type Reply, STORE_TIMEOUT_MS, TIMEOUT_MS, type Transport } from "../service/transport.js";
import { EnclosingWork } from "../work/enclosing-work.js";
import { runInside } from "../work/once-inside.js";
import { finished, refuseFunction } from "../work/unfinished.js";
import type { Work } from "../work/work.js";
import { throwWithHttpStatus, throwWithoutHttpStatus } from "./http-status.js";
import { otherForm, payloadJson } from "./payload.js";

/** Returns the stored result of `key`, or else runs `work` under the key's lease, and stores what it returns. */
export async function runOnce<T>(
  leasing: Leasing,
  transport: Transport,
  key: string,
  { inTransaction, ...given }: OnceOptions,
  work: Work<Lease, T>,
): Promise<Jsonified<T>> {
  // The work may change the payload's object, and a late result needs it as it was.
  const options = { ...given, payload: checkedPayload(given.payload) };
  const around = inTransaction === true ? [] : EnclosingWork.running();
  const call = () => lookUpOrRun(leasing, transport, key, options, given.payload, work);
  return await (around.length > 0 ? runInside(around, call) : call());
}

async function lookUpOrRun<T>(
  leasing: Leasing,
  transport: Transport,
  key: string,
  options: OnceOptions,
  givenPayload: unknown,
  work: Work<Lease, T>,
): Promise<Jsonified<T>> {
  const begun = await begin(leasing, transport, key, options)
    .catch((error) => {
      const payload = hasCode(error, "other-payload") ? otherForm(givenPayload) : undefined;
      return payload === undefined ? Promise.reject(error) : begin(leasing, transport, key, { ...options, payload });
    })
    .catch((error) => (error === options.signal?.reason ? throwWithoutHttpStatus(error) : throwWithHttpStatus(error)));
  if (!(begun instanceof RenewedLease)) return resultOf<T>(begun);

  const terms = { ...toFields({ payload: options.payload, keepForMs: options.keepForMs }), client: leasing.label };
  const holder = leasing.nesting.holding([`once/${key}`], () => runWork(begun, work, terms));
  // Only errors about the key or the store get an `httpStatus`, so the last `catch` must recognize that of the work.
  // The work may also pass on the loss of this lease, which is about the key.
  let errorOfWork: unknown;
  const noteError = (error: unknown) => {
    if (!begun.isOwnLoss(error)) errorOfWork = error;
    return throwWithoutHttpStatus(error);
  };
  return begun
    .run(async () => begun.keep<T>(await holder(undefined).catch(noteError), terms))
    .catch((error) => (error === errorOfWork ? Promise.reject(error) : throwWithHttpStatus(error)));
}

/** A payload that is too large is the fault of the program's own client, so its refusal has an `httpStatus`. */
function checkedPayload(payload: unknown): unknown {
  try {
    return payloadJson(payload);
  } catch (error) {
    return throwWithHttpStatus(error);
  }
}

/** Returns the lease for the work, or else the reply with its result. */
async function begin(
  leasing: Leasing,
  transport: Transport,
  key: string,
  options: OnceOptions,
): Promise<RenewedLease | Reply> {
  const endpoint = new Endpoint(transport, "once", key);
  const accept = (reply: Reply) => ("at_unix_ms" in reply.body ? reply : leasing.leaseOf(endpoint, reply, "leave"));
  // Even a call that does not wait for the key waits for the store.
  const extraTimeMs = options.waitMs === 0 ? STORE_TIMEOUT_MS - TIMEOUT_MS : 0;
  return await leasing.acquire(endpoint, "begin", options, accept, { extraTimeMs });
}

/** Work that has awaited something may have had its effect, so its key stays even if its result is refused. */
async function runWork<T>(lease: RenewedLease, work: Work<Lease, T>, terms: object): Promise<T> {
  let hasAwaited = false;
  const returned = work(lease);
  // If `returned` is already settled, the `await` below ends one step before this.
  void Promise.resolve()
    .then()
    .then(() => {
      hasAwaited = true;
    });
  const value = await returned;
  try {
    // An Observable gets no signal, because a pause of the process would then repeat it.
    return finished<T>(refuseFunction(value));
  } catch (refusal) {
    if (hasAwaited) await lease.keep(value, terms);
    throw refusal;
  }
}
