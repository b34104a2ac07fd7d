// One request and its reply, whether they travel by HTTP or on the connection to a private service.

/** The path below `/v1/` of the requests that a channel sends ahead of all others. */
export const RENEWALS = "leases/renew";
export const RENEWALS_PATH = `/v1/${RENEWALS}`;

export interface RawRequest {
  method: "GET" | "POST";
  /** It must be printable ASCII without spaces. */
  path: string;
  body: string | undefined;
  /** Whether the caller may use `cancel`. */
  isCancellable: boolean;
  /** Whether an older shared service must refuse it. */
  needsProtocol: boolean;
  /** Whether the process may exit before the reply. */
  isInBackground: boolean;
}

export interface RawResponse {
  status: number;
  text: string;
}

/** A request on its way. */
export interface Exchange {
  readonly response: Promise<RawResponse>;
  /** Only a request that has to wait for its turn has this. */
  readonly untilSent?: Promise<void>;
  /** Asks the service to end the request. The reply still comes, since it may be a grant that was on its way. */
  cancel(): void;
  /** Ends the request without its reply, unless that has come. */
  destroy(reason: Error): void;
}

/** The way to one service. */
export interface Channel {
  send(request: RawRequest): Exchange;
}
