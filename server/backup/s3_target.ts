import { backoffMs, type Clock, pause, systemClock } from "../../base/mod.ts";
import type { ObjectStore } from "../../pg/archive/mod.ts";
import {
  explainS3Response,
  finalS3Failure,
  NOT_S3,
  s3ErrorField,
  type S3Failure,
  type S3Request,
  type S3Response,
  type S3Session,
  type S3StoreOptions,
  sendS3Request,
  xmlTexts,
} from "./s3_request.ts";

const MAX_TRIES = 5;
const MAX_TIMEOUTS = 2;
const RETRY_DELAY = { firstMs: 100, maxMs: 800 };
const MAX_PAGES = 5000;
const MAX_NAMES = 2_000_000;
/** A smaller upload fits into the buffers of the sockets. */
const LARGE_UPLOAD_BYTES = 65_536;

function errorOf(
  { bucket, base }: S3Session,
  { why, advice }: S3Failure,
): Error {
  return new Error(
    `The bucket ${bucket} at ${base.origin} can't be used (${why}): ${advice}`,
  );
}

/**
 * A server that refuses a large upload may hang up before its answer can be read. So this asks for one byte of the
 * object, and returns the refusal that the upload would have got.
 */
async function findRefusal(
  session: S3Session,
  { key }: S3Request,
): Promise<S3Response | null> {
  const result = await sendS3Request(session, {
    method: "GET",
    key,
    headers: { range: "bytes=0-0" },
  });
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
    if (result.kind === "broken" && isLarge) {
      result = await findRefusal(session, request) ?? result;
    }
    if (result.kind === "response") {
      if (isWanted(result)) return result;
      result = explainS3Response(result, session.region, action);
    }
    if (result.kind === "timeout") timeouts += 1;
    if (
      result.kind === "final" || tries === MAX_TRIES ||
      timeouts === MAX_TIMEOUTS
    ) {
      throw errorOf(session, result);
    }
    await pause(session.clock, backoffMs(tries, RETRY_DELAY), session.signal);
  }
}

/** A missing bucket and a misrouted proxy answer 404 too. */
function isMissing(response: S3Response): boolean {
  return response.status === 404 &&
    s3ErrorField(response, "Code") === "NoSuchKey";
}

async function listPrefix(
  session: S3Session,
  prefix: string,
): Promise<string[]> {
  const names = new Set<string>();
  const query: Record<string, string> = {
    "list-type": "2",
    delimiter: "/",
    prefix,
  };
  for (let page = 0; page < MAX_PAGES && names.size < MAX_NAMES; page++) {
    const { body } = await call(session, "s3:ListBucket", {
      method: "GET",
      key: null,
      query,
    }, ({ status }) => status === 200);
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
    if (!token || token === query["continuation-token"]) {
      throw errorOf(session, NOT_S3);
    }
    query["continuation-token"] = token;
  }
  throw errorOf(
    session,
    finalS3Failure(`${prefix} has too many objects`, "remove old ones"),
  );
}

function awsEndpoint(region: string): string {
  const domain = region.startsWith("cn-")
    ? "amazonaws.com.cn"
    : "amazonaws.com";
  return `https://s3.${region}.${domain}`;
}

/**
 * Keeps objects in an S3 bucket. The server must honour `If-None-Match`. After a lost answer, `create` says "exists"
 * of the object that it has stored itself.
 *
 * @param options The bucket.
 * @param clock The time source for time limits and retries.
 */
export function createS3Store(
  options: S3StoreOptions,
  clock: Clock = systemClock(),
): ObjectStore & Disposable {
  const base = new URL(options.endpoint ?? awsEndpoint(options.region));
  // With HTTP/2, a retry would use the same dead connection.
  const client = Deno.createHttpClient({
    caCerts: [...options.caCerts],
    http2: false,
  });
  const closing = new AbortController();
  const signal = AbortSignal.any([options.signal, closing.signal]);
  const session = { ...options, base, client, clock, signal };
  const root = options.prefix === "" ? "" : `${options.prefix}/`;
  return {
    async create(key, body): Promise<"created" | "exists"> {
      const { status } = await call(
        session,
        "s3:PutObject",
        {
          method: "PUT",
          key: root + key,
          headers: { "if-none-match": "*" },
          body,
        },
        // Some web servers answer 200 to anything.
        ({ status, headers }) =>
          status === 412 || (status === 200 && headers.has("etag")),
      );
      return status === 200 ? "created" : "exists";
    },
    async read(key): Promise<Uint8Array<ArrayBuffer> | null> {
      const { status, body } = await call(
        session,
        // Without the second, AWS answers 403 for a missing object.
        "s3:GetObject and s3:ListBucket",
        { method: "GET", key: root + key },
        (response) => response.status === 200 || isMissing(response),
      );
      return status === 200 ? body : null;
    },
    list: (folder) =>
      listPrefix(session, folder === "" ? root : `${root}${folder}/`),
    async remove(key): Promise<void> {
      await call(
        session,
        "s3:DeleteObject",
        { method: "DELETE", key: root + key },
        (response) =>
          [200, 204].includes(response.status) || isMissing(response),
      );
    },
    [Symbol.dispose](): void {
      if (closing.signal.aborted) return;
      closing.abort();
      client.close();
    },
  };
}
