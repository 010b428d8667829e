import { type Clock, withDeadline } from "../../base/mod.ts";
import type { S3Credentials } from "./s3_credentials.ts";
import {
  explainS3FetchError,
  finalS3Failure,
  type S3Failure,
  type S3Response,
} from "./s3_response.ts";
import { encodeForS3, signAwsRequest } from "./s3_signature.ts";
import {
  MAX_TRANSFER_BYTES,
  readTransfer,
  slowestTransferMs,
} from "./transfer.ts";

/** How long a server may send nothing, not counting the time for an upload. */
const SILENCE_TIMEOUT_MS = 15_000;
const REQUEST_TIMEOUT_MS = slowestTransferMs(MAX_TRANSFER_BYTES);

/** Where a bucket is, and how to get in. */
export interface S3StoreOptions {
  readonly bucket: string;
  /** Empty, or like `a/b`. */
  readonly prefix: string;
  /** A URL; null for AWS. */
  readonly endpoint: string | null;
  readonly region: string;
  /** Further trusted CAs, in PEM format. */
  readonly caCerts: readonly string[];
  /** Called for each request, so that renewed credentials count at once. */
  readonly credentials: () => Promise<S3Credentials>;
  /** Ends all calls. */
  readonly signal: AbortSignal;
}

/** What the requests of one store share. */
export interface S3Session extends S3StoreOptions {
  readonly base: URL;
  readonly client: Deno.HttpClient;
  readonly clock: Clock;
}

/** A request to a bucket. */
export interface S3Request {
  readonly method: "GET" | "PUT" | "DELETE";
  /** With the prefix; null for the bucket itself. */
  readonly key: string | null;
  readonly query?: Readonly<Record<string, string>>;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array<ArrayBuffer>;
}

function urlOf(
  { base, bucket }: S3Session,
  { key, query = {} }: S3Request,
): URL {
  const url = new URL(base.origin);
  const parts = [bucket, ...key?.split("/") ?? []].map(encodeForS3);
  url.pathname = [base.pathname.replace(/\/+$/, ""), ...parts].join("/");
  url.search = Object.entries(query).map(([name, value]) =>
    `${name}=${encodeForS3(value)}`
  ).sort().join("&");
  return url;
}

async function fetchWhole(
  { client, clock }: S3Session,
  url: URL,
  init: RequestInit & { readonly body: Uint8Array<ArrayBuffer> | null },
  deadline: AbortSignal,
): Promise<S3Response | S3Failure> {
  const controller = new AbortController();
  const { signal } = controller;
  const abort = (): void => controller.abort();
  deadline.addEventListener("abort", abort);
  if (deadline.aborted) abort();
  let timer = clock.after(
    SILENCE_TIMEOUT_MS + slowestTransferMs(init.body?.length ?? 0),
    abort,
  );
  const onProgress = (): void => {
    timer.cancel();
    timer = clock.after(SILENCE_TIMEOUT_MS, abort);
  };
  try {
    const { status, headers, body: stream } = await fetch(url, {
      ...init,
      client,
      signal,
      redirect: "manual",
    });
    onProgress();
    const body = stream
      ? await readTransfer(stream, signal, onProgress)
      : new Uint8Array();
    return body ? { kind: "response", status, headers, body } : finalS3Failure(
      "a response is too large",
      "check that only pgraft writes under the prefix",
    );
  } catch (error) {
    if (!signal.aborted) return explainS3FetchError(error);
    return {
      kind: "timeout",
      why: "the server does not answer in time",
      advice: "check the endpoint, the network and the server's load",
    };
  } finally {
    timer.cancel();
  }
}

/** Signs and sends a request once. Rejects only if the store has ended or the credentials can't be read. */
export async function sendS3Request(
  session: S3Session,
  request: S3Request,
): Promise<S3Response | S3Failure> {
  const { clock, region, signal } = session;
  const { method, body = null, headers = {} } = request;
  signal.throwIfAborted();
  const url = urlOf(session, request);
  const credentials = await session.credentials();
  if (
    /[^!-~]/.test(credentials.accessKeyId + (credentials.sessionToken ?? ""))
  ) {
    return finalS3Failure(
      "the access key or the session token has a space or a strange character",
      "correct the credentials",
    );
  }
  const signed = await signAwsRequest({
    method,
    url,
    headers,
    body,
    region,
    service: "s3",
  }, credentials);
  const init = {
    method,
    body,
    headers: { ...signed, "accept-encoding": "identity" },
  };
  const result = await withDeadline(
    clock,
    REQUEST_TIMEOUT_MS,
    signal,
    (deadline) => fetchWhole(session, url, init, deadline),
  );
  signal.throwIfAborted();
  return result;
}
