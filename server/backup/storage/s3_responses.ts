/**
 * Interprets S3 responses and network errors: whether a retry can help, and what the operator should do. The server's
 * own sentences are never passed on, because they may quote a token or a request ID.
 *
 * @module
 */
import { tlsErrorCodeOf } from "../../../base/mod.ts";
import type { Bytes } from "../../../pg/backup/archive/mod.ts";

const MAX_ERROR_BYTES = 16_384;
/** The clock skew that S3 tolerates. Some servers report more as a plain 403. */
const MAX_SKEW_MINUTES = 15;

/** A response with its complete body. */
export interface S3Response {
  readonly kind: "response";
  readonly status: number;
  readonly headers: Headers;
  readonly body: Bytes;
}

/**
 * Why a request failed. A `final` failure is permanent. The others are retried: the server reported a transient error
 * (`busy`), the connection failed (`broken`), or no response arrived in time (`timeout`).
 */
export interface S3Failure {
  readonly kind: "final" | "busy" | "broken" | "timeout";
  readonly why: string;
  readonly advice: string;
}

/** Describes a failure that a retry would not fix. */
export function permanentFailure(why: string, advice: string): S3Failure {
  return { kind: "final", why, advice };
}

/** The failure for a response that S3 would never give. */
export const NOT_S3: S3Failure = permanentFailure(
  "the server did not return a valid S3 response",
  "check that the endpoint is the S3 API URL, without the bucket name",
);

const ENTITIES: Readonly<Record<string, string>> = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };

function decodeEntities(text: string): string {
  return text.replace(/&(?:#(\d{1,6}|x[\da-fA-F]{1,5})|(\w{2,4}));/g, (entity, number, name) => {
    // The leading zero turns "x41" into a hexadecimal literal, and leaves a decimal number unchanged.
    if (number) return String.fromCodePoint(Number(`0${number}`));
    return ENTITIES[name] ?? entity;
  });
}

/** Returns the texts of all XML elements that have this name and no children. */
export function xmlTexts(xml: string, name: string): string[] {
  const elements = xml.matchAll(new RegExp(`<${name}>([^<]*)</${name}>`, "g"));
  return Array.from(elements, ([, text = ""]) => decodeEntities(text));
}

/** Returns a text from the server if it is a single identifier, and so safe to show. */
function wordOrNull(text: string | null | undefined): string | null {
  return text && /^[\w.:-]{1,64}$/.test(text) ? text : null;
}

/** Returns a field of an error response, such as `Code`. */
function errorField({ body }: S3Response, name: string): string | null {
  const xml = new TextDecoder().decode(body.subarray(0, MAX_ERROR_BYTES));
  return wordOrNull(xmlTexts(xml, name)[0]);
}

/** Describes clock skew coarsely, so that repeats of the failure have the same message. */
function describeSkew(minutes: number): string {
  if (Number.isNaN(minutes)) return "out of sync with";
  const size = Math.abs(minutes);
  const amount = size < 100 ? `${Math.max(1, Math.round(size / 5)) * 5} min` : `${Math.round(size / 60)} h`;
  return `about ${amount} ${minutes > 0 ? "ahead of" : "behind"}`;
}

/** Explains the S3 error codes that are known to be permanent. Returns null for any other. */
function explainCode(code: string | null): S3Failure | null {
  switch (code) {
    case "InvalidAccessKeyId":
      return permanentFailure("the access key is unknown", "check aws_access_key_id and the endpoint");
    case "SignatureDoesNotMatch":
      return permanentFailure("the secret does not match the access key", "check aws_secret_access_key");
    case "ExpiredToken":
    case "InvalidToken":
    case "InvalidTokenId":
      return permanentFailure("the session token is invalid or has expired", "renew the credentials");
    case "NoSuchBucket":
    case "InvalidBucketName":
      return permanentFailure("the bucket does not exist", "create it, or correct its name");
    case "AuthorizationHeaderMalformed":
    case "InvalidRegion":
    case "PermanentRedirect":
      return permanentFailure("the server rejected the region", "set the region and the endpoint of the bucket");
    case "NotImplemented":
      return permanentFailure(
        "the server does not support If-None-Match, ListObjectsV2 or the requested encryption",
        "upgrade the server, leave s3_encryption empty, or use another repository",
      );
    case "InvalidStorageClass":
      return permanentFailure(
        "the server does not support the storage class",
        "correct s3_storage_class, or leave it empty",
      );
    case "InvalidObjectState":
      return permanentFailure(
        "an object was moved to an archival storage class",
        "restore the object in S3, and remove the lifecycle rule",
      );
  }

  const isKmsError = code !== null && /^kms\b/i.test(code);
  if (!isKmsError || code.includes("Throttling")) return null;
  return permanentFailure(
    `the KMS key is unusable: ${code}`,
    "check s3_kms_key, and that the key is enabled in this region",
  );
}

/** These come with status 400 when an upload was cut or damaged on its way. */
const UPLOAD_CODES: readonly (string | null)[] = [
  "RequestTimeout",
  "IncompleteBody",
  "XAmzContentSHA256Mismatch",
  "BadDigest",
  "XAmzContentChecksumMismatch",
];

/** Request Timeout, Conflict (between concurrent conditional writes) and Too Many Requests. */
const TRANSIENT_CLIENT_STATUSES: readonly number[] = [408, 409, 429];

/** Explains an unexpected response to a request that was signed for `region` and needs the IAM `permission`. */
export function explainS3Response(response: S3Response, region: string, permission: string): S3Failure {
  // The caller has already accepted every success that S3 would send.
  if (response.status < 300) return NOT_S3;
  const code = errorField(response, "Code");

  // The most specific explanation comes first. Clock skew, for example, would otherwise look like a missing permission.
  return explainClockSkew(response, code) ??
    explainWrongRegion(response, code, region) ??
    explainCode(code) ??
    explainStatus(response.status, code, permission);
}

function explainClockSkew({ status, headers }: S3Response, code: string | null): S3Failure | null {
  // Without a valid Date header this is NaN, and only the error code counts.
  const skewMinutes = (Date.now() - Date.parse(headers.get("date") ?? "")) / 60_000;
  const isDeniedWithSkew = status === 403 && Math.abs(skewMinutes) > MAX_SKEW_MINUTES;
  if (code !== "RequestTimeTooSkewed" && !isDeniedWithSkew) return null;
  return permanentFailure(
    `this host's clock is ${describeSkew(skewMinutes)} the server's`,
    "synchronize both clocks with NTP",
  );
}

function explainWrongRegion(response: S3Response, code: string | null, region: string): S3Failure | null {
  // A wrong region causes a redirect or a 400. An interrupted upload causes a 400 too, but must be retried.
  if (response.status > 400 || UPLOAD_CODES.includes(code)) return null;
  const actualRegion = wordOrNull(response.headers.get("x-amz-bucket-region")) ?? errorField(response, "Region");
  if (actualRegion === null || actualRegion === region) return null;
  return permanentFailure(`the bucket is not in the region ${region}`, `set the region to ${actualRegion}`);
}

function explainStatus(status: number, code: string | null, permission: string): S3Failure {
  const why = `the server returned HTTP ${status}${code ? ` ${code}` : ""}`;
  if (status < 400) {
    return permanentFailure("the server returned a redirect", "set the endpoint to the bucket's final address");
  }
  if (status === 401 || status === 403) {
    return permanentFailure(why, `grant the access key permission for ${permission}`);
  }
  // Insufficient Storage is the only server error that is not retried.
  if (status === 507) return permanentFailure(why, "free up space on the server");
  if (status >= 500 || TRANSIENT_CLIENT_STATUSES.includes(status) || UPLOAD_CODES.includes(code)) {
    return { kind: "busy", why, advice: "check the server's health and load" };
  }
  return permanentFailure(why, "check the endpoint and the bucket's settings");
}

/** Explains an error of `fetch`. Its own message is not used, because it varies with the key and the local port. */
export function explainS3FetchError(error: unknown): S3Failure {
  switch (tlsErrorCodeOf(error)) {
    case null:
    case "closed":
      return {
        kind: "broken",
        why: "the server is unreachable or closed the connection",
        advice: "check the endpoint, DNS and the network",
      };
    case "not_tls":
    case "unexpected_tls":
      return permanentFailure(
        "the server uses a different protocol",
        "check the endpoint's port and scheme (http or https)",
      );
    case "expired":
    case "not_yet_valid":
      return permanentFailure(
        "the server's certificate has expired or is not yet valid",
        "renew the certificate, or correct this host's clock",
      );
    case "wrong_name":
      return permanentFailure(
        "the server's certificate does not match the host name",
        "use a host name from the certificate in the endpoint",
      );
    case "ca_as_server":
    case "wrong_purpose":
      return permanentFailure("the certificate is not a server certificate", "issue one with CA:FALSE and serverAuth");
    case "client_certificate_required":
    case "client_certificate_refused":
      return permanentFailure("the server requires a client certificate", "use an endpoint that does not require one");
    case "unknown_issuer":
    case "invalid_certificate":
      return permanentFailure("the server's certificate is not trusted", "set s3_ca_file to the certificate of its CA");
  }
}

/** Whether the object does not exist. The status is not enough: a missing bucket or a misrouted proxy gives 404 too. */
export function isNoSuchKey(response: S3Response): boolean {
  return response.status === 404 && errorField(response, "Code") === "NoSuchKey";
}
