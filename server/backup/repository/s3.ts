import { AwsV4Signer } from "aws4fetch";
import {
  backoffMs,
  type Clock,
  pause,
  readBounded,
  systemClock,
  tlsErrorCodeOf,
  Watchdog,
  withDeadline,
} from "../../../base/mod.ts";
import { type Bytes, type ObjectStore, RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { AwsRole } from "./aws_role.ts";
import { slowestTransferMs } from "./directory.ts";
import { MAX_NAMES, MAX_TRANSFER_BYTES, maxBytesOf } from "./object_names.ts";

/** How long a server may send nothing, not counting the time for an upload. */
const IDLE_TIMEOUT_MS = 15_000;
const REQUEST_TIMEOUT_MS = slowestTransferMs(MAX_TRANSFER_BYTES);
const MAX_ERROR_BYTES = 16_384;
/** Some servers refuse a wrong clock as they refuse missing rights. S3 allows this much. */
const MAX_SKEW_MINUTES = 15;
const MAX_TRIES = 5;
const MAX_TIMEOUTS = 2;
const RETRY_DELAY = { firstMs: 100, maxMs: 800 };
const MAX_PAGES = 5000;
/** A smaller upload fits into the buffers of the sockets. */
const LARGE_UPLOAD_BYTES = 65_536;
/** The cheaper storage classes bill a smaller object as if it had this size. */
const MIN_CLASSED_BYTES = 128 * 1024;

/** How the server is asked to keep objects. */
export type S3Storage = Partial<Pick<NodeConfig["backup"], "s3Encryption" | "s3KmsKey" | "s3StorageClass">>;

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
  readonly storage?: S3Storage;
  /** Ends all calls. */
  readonly signal: AbortSignal;
}

/** What the requests of one store share. */
interface S3Session extends S3StoreOptions {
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

function urlOf({ base, bucket }: S3Session, { key, query = {} }: S3Request): URL {
  const url = new URL(base.origin);
  const parts = [bucket, ...key?.split("/") ?? []].map(encodeURIComponent);
  url.pathname = [base.pathname.replace(/\/+$/, ""), ...parts].join("/");
  url.search = Object.entries(query).map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join("&");
  return url;
}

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
      : refusal("a response is too large", "check that only pgraft writes under the prefix");
  } catch (error) {
    if (!signal.aborted) return explainS3FetchError(error);
    return {
      kind: "timeout",
      why: "the server does not answer in time",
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
  if (/[^!-~]/.test(credentials.accessKeyId + (credentials.sessionToken ?? ""))) {
    return refusal("the access key or the session token has a space or a strange character", "correct the credentials");
  }
  const signed = await new AwsV4Signer({
    ...credentials,
    sessionToken: credentials.sessionToken ?? "",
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

/** A whole response. */
interface S3Response {
  readonly kind: "response";
  readonly status: number;
  readonly headers: Headers;
  readonly body: Bytes;
}

/** Why a request failed. Another try can help unless it is `final`. */
interface S3Failure {
  readonly kind: "final" | "busy" | "broken" | "timeout";
  readonly why: string;
  readonly advice: string;
}

/** Describes a failure that another try would repeat. */
function refusal(why: string, advice: string): S3Failure {
  return { kind: "final", why, advice };
}

/** The failure for a response that S3 would never give. */
const NOT_S3: S3Failure = refusal(
  "the server does not answer as S3 does",
  "check that the endpoint is that of the S3 API, without the bucket's name",
);

const ENTITIES: Readonly<Record<string, string>> = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };

/** Returns the texts of all XML elements that have this name and no children. */
export function xmlTexts(xml: string, name: string): string[] {
  return [...xml.matchAll(new RegExp(`<${name}>([^<]*)</${name}>`, "g"))].map(([, text = ""]) =>
    text.replace(
      /&(?:#(\d{1,6}|x[\da-fA-F]{1,5})|(\w{2,4}));/g,
      (all, number, word) => number ? String.fromCodePoint(Number(`0${number}`)) : ENTITIES[word] ?? all,
    )
  );
}

/** Only single words of a server reach a message: its sentences may quote a token or a request ID. */
function wordOrNull(text: string | null | undefined): string | null {
  return text && /^[\w.:-]{1,64}$/.test(text) ? text : null;
}

/** Returns a field of an error response, such as `Code`. */
function errorField({ body }: S3Response, name: string): string | null {
  const xml = new TextDecoder().decode(body.subarray(0, MAX_ERROR_BYTES));
  return wordOrNull(xmlTexts(xml, name)[0]);
}

function describeSkew(minutes: number): string {
  if (Number.isNaN(minutes)) return "far from";
  const size = Math.abs(minutes);
  const amount = size < 100 ? `${Math.max(1, Math.round(size / 5)) * 5} min` : `${Math.round(size / 60)} h`;
  return `about ${amount} ${minutes > 0 ? "ahead of" : "behind"}`;
}

function explainCode(code: string | null): S3Failure | null {
  switch (code) {
    case "InvalidAccessKeyId":
      return refusal("the access key is unknown", "check aws_access_key_id and the endpoint");
    case "SignatureDoesNotMatch":
      return refusal("the secret does not match the access key", "check aws_secret_access_key");
    case "ExpiredToken":
    case "InvalidToken":
    case "InvalidTokenId":
      return refusal("the session token is wrong or has expired", "renew the credentials");
    case "NoSuchBucket":
    case "InvalidBucketName":
      return refusal("it does not exist", "create it, or correct its name");
    case "AuthorizationHeaderMalformed":
    case "InvalidRegion":
    case "PermanentRedirect":
      return refusal("the region is refused", "set the region and the endpoint of the bucket");
    case "NotImplemented":
      return refusal(
        "the server lacks If-None-Match, ListObjectsV2 or the encryption that is asked for",
        "upgrade it, leave s3_encryption empty, or use another target",
      );
    case "InvalidStorageClass":
      return refusal("the server lacks the storage class", "correct s3_storage_class, or leave it empty");
    case "InvalidObjectState":
      return refusal("an object was moved to an archive class", "restore it there, and remove that lifecycle rule");
    default:
      return /^kms\b/i.test(code ?? "") && !code?.includes("Throttling")
        ? refusal(`the KMS key can't be used: ${code}`, "check s3_kms_key, and that the key is enabled in this region")
        : null;
  }
}

/** These come with status 400 when an upload was cut or damaged on its way. */
const UPLOAD_CODES: readonly (string | null)[] = [
  "RequestTimeout",
  "IncompleteBody",
  "XAmzContentSHA256Mismatch",
  "BadDigest",
  "XAmzContentChecksumMismatch",
];

/** Explains an unwanted response to a request that was signed for `region` and needs the right `action`. */
function explainS3Response(response: S3Response, region: string, action: string): S3Failure {
  const { status, headers } = response;
  if (status < 300) return NOT_S3;
  const code = errorField(response, "Code");
  const skewMinutes = (Date.now() - Date.parse(headers.get("date") ?? "")) / 60_000;
  if (code === "RequestTimeTooSkewed" || (status === 403 && Math.abs(skewMinutes) > MAX_SKEW_MINUTES)) {
    return refusal(`this machine's clock is ${describeSkew(skewMinutes)} the server's`, "set both clocks with NTP");
  }
  const actual = wordOrNull(headers.get("x-amz-bucket-region")) ?? errorField(response, "Region") ?? region;
  if (status <= 400 && actual !== region && !UPLOAD_CODES.includes(code)) {
    return refusal(`it is not in the region ${region}`, `set the region to ${actual}`);
  }
  const known = explainCode(code);
  if (known) return known;
  const why = `the server answers ${status}${code ? ` ${code}` : ""}`;
  if (status < 400) return refusal("the server redirects", "set the endpoint to the bucket's final address");
  if (status === 401 || status === 403) return refusal(why, `give the access key the right ${action}`);
  if (status === 507) return refusal(why, "make room on it");
  if (status >= 500 || [408, 409, 429].includes(status) || UPLOAD_CODES.includes(code)) {
    return { kind: "busy", why, advice: "check its health and its load" };
  }
  return refusal(why, "check the endpoint and the bucket's settings");
}

/** Explains an error of `fetch`, whose own message names a key and a local port. */
function explainS3FetchError(error: unknown): S3Failure {
  switch (tlsErrorCodeOf(error)) {
    case null:
    case "closed":
      return {
        kind: "broken",
        why: "the server is unreachable or drops the connection",
        advice: "check the endpoint, DNS and the network",
      };
    case "not_tls":
    case "unexpected_tls":
      return refusal("the server speaks another protocol", "check the endpoint's port, and its http or https");
    case "expired":
    case "not_yet_valid":
      return refusal("the server's certificate is not valid now", "renew it, or set this machine's clock");
    case "wrong_name":
      return refusal("the server's certificate is for another name", "use that name in the endpoint");
    case "ca_as_server":
    case "wrong_purpose":
      return refusal("the certificate is not made for a server", "issue one with CA:FALSE and serverAuth");
    case "client_certificate_required":
    case "client_certificate_refused":
      return refusal("the server wants a client certificate", "use an endpoint that needs none");
    case "unknown_issuer":
    case "invalid_certificate":
      return refusal("the server's certificate is not trusted", "configure the certificate of its CA");
  }
}

/** S3 verifies both. A bucket with Object Lock accepts no object without the second. */
async function checksumHeaders(body: Bytes | null): Promise<Record<string, string>> {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", body ?? new Uint8Array()));
  const headers = { "x-amz-content-sha256": digest.toHex() };
  return body ? { ...headers, "x-amz-checksum-sha256": digest.toBase64() } : headers;
}

/** What signs requests to S3. */
export interface S3Credentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  /** Only temporary credentials have one. */
  readonly sessionToken: string | null;
}

function parseProfiles(text: string): Map<string, Map<string, string>> {
  const profiles = new Map<string, Map<string, string>>();
  let profile = "default";
  for (const line of text.split("\n").map((line) => line.trim())) {
    profile = /^\[(.*?)\]/.exec(line)?.[1]?.trim() ?? profile;
    const [, name, , value] = /^(aws_\w+)\s*=\s*(["']?)(.*)\2$/i.exec(line) ?? [];
    if (!name || !value) continue;
    const values = profiles.get(profile) ?? new Map<string, string>();
    profiles.set(profile, values.set(name.toLowerCase(), value));
  }
  return profiles;
}

/**
 * Parses a file like `~/.aws/credentials`. It takes the only profile, or else `[default]`, whose heading is optional.
 *
 * @throws {Error} When a key is missing or the profile is ambiguous. The message quotes nothing of the file.
 */
export function parseS3Credentials(text: string): S3Credentials {
  const profiles = parseProfiles(text);
  if (profiles.size > 1 && !profiles.has("default")) {
    throw new Error("The S3 credentials have several profiles: name one of them [default]");
  }
  const values = profiles.get("default") ?? [...profiles.values()][0];
  const required = (name: string): string => {
    const value = values?.get(name);
    if (value !== undefined) return value;
    throw new Error(`The S3 credentials are incomplete: add a line "${name} = ..."`);
  };
  return {
    accessKeyId: required("aws_access_key_id"),
    secretAccessKey: required("aws_secret_access_key"),
    sessionToken: values?.get("aws_session_token") ?? null,
  };
}

function errorOf({ bucket, base }: S3Session, { kind, why, advice }: S3Failure): Error {
  return new (kind === "final" ? Error : RepositoryUnavailable)(
    `The bucket ${bucket} at ${base.origin} can't be used (${why}): ${advice}`,
  );
}

/**
 * A server that refuses a large upload may hang up before its answer can be read. So this asks for one byte of the
 * object, and returns the refusal that the upload would have got.
 */
async function findRefusal(session: S3Session, { key }: S3Request): Promise<S3Response | null> {
  const result = await sendS3Request(session, { method: "GET", key, headers: { range: "bytes=0-0" } });
  if (result.kind !== "response" || isMissing(result)) return null;
  if (result.status === 206) return { ...result, status: 412 };
  return [301, 400, 403, 404].includes(result.status) ? result : null;
}

/** Repeats a request until its response is a wanted one. `action` is the right that it needs. */
async function call(
  session: S3Session,
  action: string,
  request: S3Request,
  isWanted: (response: S3Response) => boolean,
): Promise<S3Response> {
  const isLarge = (request.body?.length ?? 0) > LARGE_UPLOAD_BYTES;
  let timeouts = 0;
  for (let tries = 1;; tries++) {
    let result = await sendS3Request(session, request);
    if (result.kind === "broken" && isLarge) result = await findRefusal(session, request) ?? result;
    if (result.kind === "response") {
      if (isWanted(result)) return result;
      result = explainS3Response(result, session.region, action);
    }
    if (result.kind === "timeout") timeouts += 1;
    if (result.kind === "final" || tries === MAX_TRIES || timeouts === MAX_TIMEOUTS) throw errorOf(session, result);
    await pause(session.clock, backoffMs(tries, RETRY_DELAY), session.signal);
  }
}

/** A missing bucket and a misrouted proxy answer 404 too. */
function isMissing(response: S3Response): boolean {
  return response.status === 404 && errorField(response, "Code") === "NoSuchKey";
}

async function listPrefix(session: S3Session, prefix: string): Promise<string[]> {
  const names = new Set<string>();
  const query: Record<string, string> = { "list-type": "2", delimiter: "/", prefix };
  for (let page = 0; page < MAX_PAGES && names.size < MAX_NAMES; page++) {
    const { body } = await call(
      session,
      "s3:ListBucket",
      { method: "GET", key: null, query },
      ({ status }) => status === 200,
    );
    const xml = new TextDecoder().decode(body);
    if (!xml.includes("</ListBucketResult>")) throw errorOf(session, NOT_S3);
    for (const key of xmlTexts(xml, "Key")) {
      if (!key.startsWith(prefix)) throw errorOf(session, NOT_S3);
      const name = key.slice(prefix.length);
      // Web consoles store an empty object for each folder.
      if (name !== "" && !name.includes("/")) names.add(name);
    }
    if (xmlTexts(xml, "IsTruncated")[0] === "false") return [...names].sort();
    const [token] = xmlTexts(xml, "NextContinuationToken");
    if (!token || token === query["continuation-token"]) throw errorOf(session, NOT_S3);
    query["continuation-token"] = token;
  }
  throw errorOf(session, refusal(`${prefix} has too many objects`, "remove old ones"));
}

function awsEndpoint(region: string): string {
  const domain = region.startsWith("cn-") ? "amazonaws.com.cn" : "amazonaws.com";
  return `https://s3.${region}.${domain}`;
}

/** A probe gets the storage class too, so that a server without it is detected before the first backup. */
function putHeaders(
  { s3Encryption, s3KmsKey, s3StorageClass }: S3Storage,
  key: string,
  sizeBytes: number,
): Record<string, string> {
  const isClassed = key.startsWith("probes/") || sizeBytes >= MIN_CLASSED_BYTES;
  return {
    "if-none-match": "*",
    ...(s3Encryption ? { "x-amz-server-side-encryption": s3Encryption } : {}),
    ...(s3KmsKey ? { "x-amz-server-side-encryption-aws-kms-key-id": s3KmsKey } : {}),
    ...(s3StorageClass && isClassed ? { "x-amz-storage-class": s3StorageClass } : {}),
  };
}

/**
 * Keeps objects in an S3 bucket. The server must honour `If-None-Match`. After a lost answer, `create` says "exists" of
 * the object that it has stored itself.
 *
 * @param clock The time source for time limits and retries.
 */
export function createS3Store(options: S3StoreOptions, clock: Clock = systemClock()): ObjectStore & Disposable {
  const base = new URL(options.endpoint ?? awsEndpoint(options.region));
  // With HTTP/2, a retry would use the same dead connection.
  const client = Deno.createHttpClient({ caCerts: [...options.caCerts], http2: false });
  const closing = new AbortController();
  const signal = AbortSignal.any([options.signal, closing.signal]);
  const session = { ...options, base, client, clock, signal };
  const root = options.prefix === "" ? "" : `${options.prefix}/`;
  const { storage = {} } = options;
  const usesKms = storage.s3Encryption === "aws:kms";
  return {
    async create(key, body): Promise<"created" | "exists"> {
      const { status } = await call(
        session,
        `s3:PutObject${usesKms ? " and kms:GenerateDataKey" : ""}`,
        { method: "PUT", key: root + key, headers: putHeaders(storage, key, body.length), body },
        // Some web servers answer 200 to anything.
        ({ status, headers }) => status === 412 || (status === 200 && headers.has("etag")),
      );
      return status === 200 ? "created" : "exists";
    },
    async read(key): Promise<Bytes | null> {
      const { status, body } = await call(
        session,
        // Without the second, AWS answers 403 for a missing object.
        `s3:GetObject and s3:ListBucket${usesKms ? " and kms:Decrypt" : ""}`,
        { method: "GET", key: root + key, maxBytes: maxBytesOf(key) },
        (response) => response.status === 200 || isMissing(response),
      );
      return status === 200 ? body : null;
    },
    list: (folder) => listPrefix(session, folder === "" ? root : `${root}${folder}/`),
    async remove(key): Promise<void> {
      await call(
        session,
        "s3:DeleteObject",
        { method: "DELETE", key: root + key },
        (response) => [200, 204].includes(response.status) || isMissing(response),
      );
    },
    [Symbol.dispose](): void {
      if (closing.signal.aborted) return;
      closing.abort();
      client.close();
    },
  };
}

/** Reads a file, or else the environment. Each request does so, because temporary credentials are replaced. */
export async function readS3Credentials(file: string | null): Promise<S3Credentials | null> {
  if (file !== null) return parseS3Credentials(await readSecretFile(file));
  const [accessKeyId, secretAccessKey, sessionToken] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
  ].map((name) => Deno.env.get(name));
  if (accessKeyId && secretAccessKey) return { accessKeyId, secretAccessKey, sessionToken: sessionToken || null };
  return null;
}

/** Opens a target of the form `s3://BUCKET/PREFIX`. */
export async function openS3Repository(
  name: string,
  settings: NodeConfig["backup"],
  signal: AbortSignal,
): Promise<ObjectStore & Disposable> {
  const { s3Endpoint: endpoint, s3Region: region, s3CaFile, s3CredentialsFile } = settings;
  if (settings.s3KmsKey !== null && settings.s3Encryption !== "aws:kms") {
    throw new Error("s3_kms_key has no effect by itself: set s3_encryption to aws:kms, or leave the key empty");
  }
  const role = new AwsRole(region, systemClock(), signal);
  const [, bucket = "", prefix = ""] = /^s3:\/\/([^/]+)\/?(.*)/.exec(name) ?? [];
  const caCerts = s3CaFile === null ? [] : [await Deno.readTextFile(s3CaFile)];
  return createS3Store({
    bucket,
    prefix,
    endpoint,
    region,
    caCerts,
    signal,
    storage: settings,
    credentials: async () => await readS3Credentials(s3CredentialsFile) ?? { sessionToken: null, ...await role.keys() },
  });
}
