import { createHash, createHmac } from "node:crypto";
import type { S3Credentials } from "./s3_credentials.ts";

/** What a signature covers. */
export interface SignatureInput {
  readonly method: string;
  /** Its path and query are encoded by {@link encodeForS3}, and the query is sorted. */
  readonly url: URL;
  /** With names in lower case. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array<ArrayBuffer> | null;
  readonly region: string;
  readonly service: string;
}

/** Encodes one part of a path or query in the only way that signatures allow. */
export function encodeForS3(text: string): string {
  return encodeURIComponent(text).replace(
    /[!'()*]/g,
    (sign) => `%${sign.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}

function hmac(key: Uint8Array, text: string): Uint8Array {
  return createHmac("sha256", key).update(text).digest();
}

/** Returns the headers of a request with AWS Signature Version 4. */
export async function signAwsRequest(
  { method, url, headers, body, region, service }: SignatureInput,
  { accessKeyId, secretAccessKey, sessionToken }: S3Credentials,
): Promise<Record<string, string>> {
  // Unlike node:crypto, this hashes off the event loop.
  const digest = await crypto.subtle.digest(
    "SHA-256",
    body ?? new Uint8Array(),
  );
  const bodyHash = new Uint8Array(digest).toHex();
  const time = new Date(Date.now()).toISOString().replace(/[-:]|\.\d+/g, "");
  const sent = {
    ...headers,
    "x-amz-content-sha256": bodyHash,
    "x-amz-date": time,
    ...(sessionToken ? { "x-amz-security-token": sessionToken } : {}),
  };
  const signed: Record<string, string> = { ...sent, host: url.host };
  const names = Object.keys(signed).sort();
  const requestHash = createHash("sha256").update([
    method,
    url.pathname,
    url.search.slice(1),
    names.map((name) => `${name}:${signed[name]}\n`).join(""),
    names.join(";"),
    bodyHash,
  ].join("\n")).digest("hex");
  const scope = [time.slice(0, 8), region, service, "aws4_request"];
  const signature = hmac(
    scope.reduce(hmac, new TextEncoder().encode(`AWS4${secretAccessKey}`)),
    ["AWS4-HMAC-SHA256", time, scope.join("/"), requestHash].join("\n"),
  );
  const authorization = [
    `AWS4-HMAC-SHA256 Credential=${accessKeyId}/${scope.join("/")}`,
    `SignedHeaders=${names.join(";")}`,
    `Signature=${signature.toHex()}`,
  ].join(", ");
  return { ...sent, authorization };
}
