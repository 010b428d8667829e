import { tlsErrorCodeOf } from "../../base/mod.ts";

const MAX_ERROR_BYTES = 16_384;
/** Some servers refuse a wrong clock as they refuse missing rights. S3 allows this much. */
const MAX_SKEW_MINUTES = 15;

/** A whole response. */
export interface S3Response {
  readonly kind: "response";
  readonly status: number;
  readonly headers: Headers;
  readonly body: Uint8Array<ArrayBuffer>;
}

/** Why a request failed. Another try can help unless it is `final`. */
export interface S3Failure {
  readonly kind: "final" | "busy" | "broken" | "timeout";
  readonly why: string;
  readonly advice: string;
}

/** Describes a failure that another try would repeat. */
export function finalS3Failure(why: string, advice: string): S3Failure {
  return { kind: "final", why, advice };
}

/** The failure for a response that S3 would never give. */
export const NOT_S3: S3Failure = finalS3Failure(
  "the server does not answer as S3 does",
  "check that the endpoint is that of the S3 API, without the bucket's name",
);

const ENTITIES: Readonly<Record<string, string>> = {
  amp: "&",
  lt: "<",
  gt: ">",
  quot: '"',
  apos: "'",
};

/** Returns the texts of all XML elements that have this name and no children. */
export function xmlTexts(xml: string, name: string): string[] {
  return [...xml.matchAll(new RegExp(`<${name}>([^<]*)</${name}>`, "g"))].map(
    ([, text = ""]) =>
      text.replace(
        /&(?:#(\d{1,6}|x[\da-fA-F]{1,5})|(\w{2,4}));/g,
        (all, number, word) =>
          number
            ? String.fromCodePoint(Number(`0${number}`))
            : ENTITIES[word] ?? all,
      ),
  );
}

/** Only single words of a server reach a message: its sentences may quote a token or a request ID. */
function wordOrNull(text: string | null | undefined): string | null {
  return text && /^[\w.-]{1,64}$/.test(text) ? text : null;
}

/** Returns a field of an error response, such as `Code`. */
export function s3ErrorField(
  { body }: S3Response,
  name: string,
): string | null {
  const xml = new TextDecoder().decode(body.subarray(0, MAX_ERROR_BYTES));
  return wordOrNull(xmlTexts(xml, name)[0]);
}

function describeSkew(minutes: number): string {
  if (Number.isNaN(minutes)) return "far from";
  const size = Math.abs(minutes);
  const amount = size < 100
    ? `${Math.max(1, Math.round(size / 5)) * 5} min`
    : `${Math.round(size / 60)} h`;
  return `about ${amount} ${minutes > 0 ? "ahead of" : "behind"}`;
}

function explainCode(code: string | null): S3Failure | null {
  switch (code) {
    case "InvalidAccessKeyId":
      return finalS3Failure(
        "the access key is unknown",
        "check aws_access_key_id and the endpoint",
      );
    case "SignatureDoesNotMatch":
      return finalS3Failure(
        "the secret does not match the access key",
        "check aws_secret_access_key",
      );
    case "ExpiredToken":
    case "InvalidToken":
    case "InvalidTokenId":
      return finalS3Failure(
        "the session token is wrong or has expired",
        "renew the credentials",
      );
    case "NoSuchBucket":
    case "InvalidBucketName":
      return finalS3Failure(
        "it does not exist",
        "create it, or correct its name",
      );
    case "AuthorizationHeaderMalformed":
    case "InvalidRegion":
    case "PermanentRedirect":
      return finalS3Failure(
        "the region is refused",
        "set the region and the endpoint of the bucket",
      );
    case "NotImplemented":
      return finalS3Failure(
        "the server lacks If-None-Match or ListObjectsV2",
        "upgrade it, or use another target",
      );
    default:
      return null;
  }
}

/** These come with status 400 when an upload was cut or damaged on its way. */
const UPLOAD_CODES: readonly (string | null)[] = [
  "RequestTimeout",
  "IncompleteBody",
  "XAmzContentSHA256Mismatch",
];

/** Explains an unwanted response to a request that was signed for `region` and needs the right `action`. */
export function explainS3Response(
  response: S3Response,
  region: string,
  action: string,
): S3Failure {
  const { status, headers } = response;
  if (status < 300) return NOT_S3;
  const code = s3ErrorField(response, "Code");
  const skewMinutes = (Date.now() - Date.parse(headers.get("date") ?? "")) /
    60_000;
  if (
    code === "RequestTimeTooSkewed" ||
    (status === 403 && Math.abs(skewMinutes) > MAX_SKEW_MINUTES)
  ) {
    return finalS3Failure(
      `this machine's clock is ${describeSkew(skewMinutes)} the server's`,
      "set both clocks with NTP",
    );
  }
  const actual = wordOrNull(headers.get("x-amz-bucket-region")) ??
    s3ErrorField(response, "Region") ?? region;
  if (status <= 400 && actual !== region && !UPLOAD_CODES.includes(code)) {
    return finalS3Failure(
      `it is not in the region ${region}`,
      `set the region to ${actual}`,
    );
  }
  const known = explainCode(code);
  if (known) return known;
  const why = `the server answers ${status}${code ? ` ${code}` : ""}`;
  if (status < 400) {
    return finalS3Failure(
      "the server redirects",
      "set the endpoint to the bucket's final address",
    );
  }
  if (status === 401 || status === 403) {
    return finalS3Failure(why, `give the access key the right ${action}`);
  }
  if (status === 507) return finalS3Failure(why, "make room on it");
  if (
    status >= 500 || [408, 409, 429].includes(status) ||
    UPLOAD_CODES.includes(code)
  ) {
    return { kind: "busy", why, advice: "check its health and its load" };
  }
  return finalS3Failure(why, "check the endpoint and the bucket's settings");
}

/** Explains an error of `fetch`, whose own message names a key and a local port. */
export function explainS3FetchError(error: unknown): S3Failure {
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
      return finalS3Failure(
        "the server speaks another protocol",
        "check the endpoint's port, and its http or https",
      );
    case "expired":
    case "not_yet_valid":
      return finalS3Failure(
        "the server's certificate is not valid now",
        "renew it, or set this machine's clock",
      );
    case "wrong_name":
      return finalS3Failure(
        "the server's certificate is for another name",
        "use that name in the endpoint",
      );
    case "ca_as_server":
    case "wrong_purpose":
      return finalS3Failure(
        "the certificate is not made for a server",
        "issue one with CA:FALSE and serverAuth",
      );
    case "client_certificate_required":
    case "client_certificate_refused":
      return finalS3Failure(
        "the server wants a client certificate",
        "use an endpoint that needs none",
      );
    case "unknown_issuer":
    case "invalid_certificate":
      return finalS3Failure(
        "the server's certificate is not trusted",
        "configure the certificate of its CA",
      );
  }
}
