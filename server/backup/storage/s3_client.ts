/**
 * A minimal S3 client: signs requests, sends them with timeouts and size limits, and retries transient failures.
 *
 * @module
 */
import { AwsV4Signer } from "aws4fetch";
import { backoffMs, type Clock, pause, readBounded, Watchdog, withDeadline } from "../../../base/mod.ts";
import { type Bytes, RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { MAX_TRANSFER_BYTES, slowestTransferMs } from "./object_names.ts";
import type { S3Credentials } from "./s3_credentials.ts";
import {
  explainS3FetchError,
  explainS3Response,
  isNoSuchKey,
  permanentFailure,
  type S3Failure,
  type S3Response,
} from "./s3_responses.ts";

/** How long a server may send nothing, not counting the time for an upload. */
const IDLE_TIMEOUT_MS = 15_000;
const REQUEST_TIMEOUT_MS = slowestTransferMs(MAX_TRANSFER_BYTES);

const MAX_TRIES = 5;
/** An attempt that times out is slow, so fewer of those are allowed. */
const MAX_TIMEOUTS = 2;
const RETRY_DELAY = { firstMs: 100, maxMs: 800 };

/** A larger upload may exceed the socket buffers, so the server can reject it while it is still being sent. */
const LARGE_UPLOAD_BYTES = 65_536;

/** What the requests of one store share. */
export interface S3Session {
  readonly bucket: string;
  readonly region: string;
  /** Called for each request, so that renewed credentials take effect immediately. */
  readonly credentials: () => Promise<S3Credentials>;
  /** Aborts all requests. */
  readonly signal: AbortSignal;
  /** The endpoint. */
  readonly base: URL;
  readonly client: Deno.HttpClient;
  readonly clock: Clock;
}

/** A request to a bucket. */
interface S3Request {
  readonly method: "GET" | "PUT" | "DELETE";
  /** With the prefix; null for the bucket itself. */
  readonly key: string | null;
  readonly query?: Readonly<Record<string, string>>;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Bytes;
  /** The limit for the response. */
  readonly maxBytes?: number;
}

/** Returns a request's URL, in path style. */
function urlOf({ base, bucket }: S3Session, { key, query = {} }: S3Request): URL {
  const url = new URL(base.origin);
  const keyParts = key === null ? [] : key.split("/");
  const parts = [bucket, ...keyParts].map(encodeURIComponent);
  url.pathname = [base.pathname.replace(/\/+$/, ""), ...parts].join("/");
  url.search = Object.entries(query).map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join("&");
  return url;
}

/** Fetches a complete response. Network errors and timeouts are returned as failures. */
async function fetchBuffered(
  { client, clock }: S3Session,
  url: URL,
  init: RequestInit & { readonly body: Bytes | null },
  deadline: AbortSignal,
  maxBytes: number | undefined,
): Promise<S3Response | S3Failure> {
  using watchdog = new Watchdog(clock, deadline);
  const { signal } = watchdog;
  watchdog.arm(IDLE_TIMEOUT_MS + slowestTransferMs(init.body?.length ?? 0));
  const onProgress = (): void => watchdog.arm(IDLE_TIMEOUT_MS);
  try {
    const { status, headers, body: stream } = await fetch(url, { ...init, client, signal, redirect: "manual" });
    onProgress();
    const body = await readBounded(stream, maxBytes ?? MAX_TRANSFER_BYTES, signal, onProgress);
    return body
      ? { kind: "response", status, headers, body }
      : permanentFailure("a response is too large", "check that only pgraft writes under the prefix");
  } catch (error) {
    if (!signal.aborted) return explainS3FetchError(error);
    return {
      kind: "timeout",
      why: "the request timed out",
      advice: "check the endpoint, the network and the server's load",
    };
  }
}

/** Signs and sends a request once. Rejects only if the store has ended or the credentials can't be read. */
async function sendS3Request(session: S3Session, request: S3Request): Promise<S3Response | S3Failure> {
  const { clock, region, signal } = session;
  const { method, body = null, headers = {} } = request;
  signal.throwIfAborted();
  const url = urlOf(session, request);
  const credentials = await session.credentials();
  const sessionToken = credentials.sessionToken ?? "";
  // Both values are sent in HTTP headers, so they must be visible ASCII.
  const hasInvalidCharacter = /[^!-~]/.test(credentials.accessKeyId + sessionToken);
  if (hasInvalidCharacter) {
    return permanentFailure(
      "the access key or session token contains a space or an invalid character",
      "correct the credentials",
    );
  }

  const signed = await new AwsV4Signer({
    ...credentials,
    sessionToken,
    service: "s3",
    region,
    method,
    url: url.href,
    headers: { ...headers, ...await checksumHeaders(body) },
  }).sign();
  // Proxies change this header, so it is not signed.
  signed.headers.set("accept-encoding", "identity");

  const init = { method, body, headers: signed.headers };
  const result = await withDeadline(
    clock,
    REQUEST_TIMEOUT_MS,
    signal,
    (deadline) => fetchBuffered(session, url, init, deadline, request.maxBytes),
  );
  signal.throwIfAborted();
  return result;
}

/** Returns the payload checksums that S3 verifies. Buckets with Object Lock require `x-amz-checksum-sha256`. */
async function checksumHeaders(body: Bytes | null): Promise<Record<string, string>> {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", body ?? new Uint8Array()));
  const headers = { "x-amz-content-sha256": digest.toHex() };
  return body ? { ...headers, "x-amz-checksum-sha256": digest.toBase64() } : headers;
}

/** Turns a failure into the store's error, which is a {@linkcode RepositoryUnavailable} unless it is permanent. */
export function s3Error({ bucket, base }: S3Session, { kind, why, advice }: S3Failure): Error {
  const message = `Could not use the bucket ${bucket} at ${base.origin} (${why}): ${advice}`;
  return kind === "final" ? new Error(message) : new RepositoryUnavailable(message);
}

/**
 * Sends a request once. A server that rejects a large upload may close the connection before its response can be read.
 * In that case this requests one byte of the object, and infers the lost response from the result.
 */
async function sendAndDiagnose(session: S3Session, request: S3Request): Promise<S3Response | S3Failure> {
  const result = await sendS3Request(session, request);
  const isLarge = (request.body?.length ?? 0) > LARGE_UPLOAD_BYTES;
  if (result.kind !== "broken" || !isLarge) return result;

  const probe = await sendS3Request(session, { method: "GET", key: request.key, headers: { range: "bytes=0-0" } });
  // The probe reveals no reason for a rejection, so treat the failure as an ordinary broken connection.
  if (probe.kind !== "response" || isNoSuchKey(probe)) return result;
  // The object exists, so the conditional upload would have failed its precondition.
  if (probe.status === 206) return { ...probe, status: 412 };
  // A wrong region, bucket or key would have failed the upload in the same way.
  return [301, 400, 403, 404].includes(probe.status) ? probe : result;
}

/** Sends a request until it gets an expected response. `permission` is the IAM action to name if access is denied. */
export async function requestWithRetries(
  session: S3Session,
  permission: string,
  request: S3Request,
  isExpected: (response: S3Response) => boolean,
): Promise<S3Response> {
  let timeouts = 0;
  for (let tries = 1;; tries++) {
    const result = await sendAndDiagnose(session, request);
    if (result.kind === "response" && isExpected(result)) return result;

    const failure = result.kind === "response" ? explainS3Response(result, session.region, permission) : result;
    if (failure.kind === "timeout") timeouts += 1;
    const isLastTry = tries === MAX_TRIES || timeouts === MAX_TIMEOUTS;
    if (failure.kind === "final" || isLastTry) throw s3Error(session, failure);
    await pause(session.clock, backoffMs(tries, RETRY_DELAY), session.signal);
  }
}
