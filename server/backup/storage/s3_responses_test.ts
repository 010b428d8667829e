// Tests the S3 store against a fake server, mostly with responses that a healthy one never sends. The store skips the
// pauses between its attempts. tests/install/s3_test.ts uses a real server.

import { assertEquals, assertRejects } from "@std/assert";
import { createHash } from "node:crypto";
import { pollUntil, systemClock } from "../../../base/mod.ts";
import { allocatePorts } from "../../../tests/kits/base/ports.ts";
import { makeAuthority, withCertificates } from "../../../tests/kits/certificates/mod.ts";
import { createSkippingClock } from "../../../tests/kits/server/store/mod.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import { MAX_TRANSFER_BYTES } from "./object_names.ts";
import { createS3Store, type S3StoreOptions } from "./s3.ts";

const MAX_ATTEMPTS = 5;
const NOT_S3 = "valid S3 response";
const POLLING = { clock: systemClock(), timeoutMs: 120_000, everyMs: 10 };

interface Failure {
  readonly name: string;
  readonly call: "create" | "read" | "remove" | "list";
  readonly status: number;
  readonly body?: string;
  /** A part of the expected error message. */
  readonly error: string;
}

/** A server that always gives the same response. */
function serveAlways({ status, body = "" }: Failure, onRequest: () => void): Deno.HttpServer<Deno.NetAddr> {
  return serve(() => {
    onRequest();
    return new Response(body, { status, headers: { location: "/moved" } });
  });
}

const TRANSIENT_FAILURES: readonly Failure[] = [
  { name: "a conflict", call: "create", status: 409, error: "returned HTTP 409" },
  { name: "too many requests", call: "create", status: 429, error: "returned HTTP 429" },
  { name: "SlowDown", call: "create", status: 503, body: "<Code>SlowDown</Code>", error: "503 SlowDown" },
  { name: "RequestTimeout", call: "create", status: 400, body: "<Code>RequestTimeout</Code>", error: "RequestTimeout" },
];

for (const failure of TRANSIENT_FAILURES) {
  Deno.test(`${failure.call}() is retried after ${failure.name}`, async () => {
    let requests = 0;
    await using server = serveAlways(failure, () => requests += 1);
    using store = openStore(server);

    await assertRejects(() => store[failure.call]("a", new Uint8Array(1)), Error, failure.error);

    assertEquals(requests, MAX_ATTEMPTS);
  });
}

const PERMANENT_FAILURES: readonly Failure[] = [
  {
    name: "a server without conditional writes",
    call: "create",
    status: 501,
    body: "<Code>NotImplemented</Code>",
    error: "If-None-Match",
  },
  {
    name: "a disabled KMS key",
    call: "create",
    status: 400,
    body: "<Code>KMS.DisabledException</Code>",
    error: "check s3_kms_key",
  },
  { name: "a web page", call: "create", status: 200, body: "<html>", error: NOT_S3 },
  {
    name: "an object in an archival storage class",
    call: "read",
    status: 403,
    body: "<Code>InvalidObjectState</Code>",
    error: "archival storage class",
  },
  { name: "a redirect", call: "read", status: 307, error: "returned a redirect" },
  { name: "a 404 that is not from S3", call: "read", status: 404, body: "<html>", error: "returned HTTP 404" },
  {
    name: "an oversized object",
    call: "read",
    status: 200,
    body: "x".repeat(MAX_TRANSFER_BYTES + 1),
    error: REPOSITORY.objectTooLarge,
  },
  { name: "a 404 that is not from S3", call: "remove", status: 404, body: "<html>", error: "returned HTTP 404" },
  {
    name: "a listing without its closing tag",
    call: "list",
    status: 200,
    body: "<IsTruncated>false</IsTruncated>",
    error: NOT_S3,
  },
  {
    name: "a truncated listing without a continuation token",
    call: "list",
    status: 200,
    body: "<IsTruncated>true</IsTruncated></ListBucketResult>",
    error: NOT_S3,
  },
];

for (const failure of PERMANENT_FAILURES) {
  Deno.test(`${failure.call}() fails at once on ${failure.name}`, async () => {
    let requests = 0;
    await using server = serveAlways(failure, () => requests += 1);
    using store = openStore(server);

    await assertRejects(() => store[failure.call]("a", new Uint8Array(1)), Error, failure.error);

    assertEquals(requests, 1);
  });
}

Deno.test("a small upload times out on an unresponsive server while a large one is still allowed to run", async () => {
  const clock = createSkippingClock();
  const respond = Promise.withResolvers<void>();
  let requests = 0;
  await using server = serve(async () => {
    requests += 1;
    await respond.promise;
    return uploadAccepted();
  });
  using store = openStore(server, {}, clock);

  // An upload may take 15 seconds plus a second for every 64 kB, which is 77.5 seconds for the large one.
  const large = store.create("large", new Uint8Array(4_000_000));
  const smallTimedOut = assertRejects(() => store.create("small", new Uint8Array(1)), Error, "the request timed out");
  // The small upload has two attempts, which are the second and third requests. `expire()` fires the timeouts of up to
  // a minute, and so spares that of the large upload.
  for (const count of [2, 3]) {
    await pollUntil(() => requests >= count || null, POLLING);
    clock.expire(60_000);
  }
  await smallTimedOut.finally(respond.resolve);

  assertEquals(await large, "created");
  assertEquals(requests, 3);
});

Deno.test("aborting the signal fails a call to S3 with the signal's reason", async () => {
  const stop = new AbortController();
  await using server = serve(() => {
    stop.abort(new Error("stopped"));
    return new Response("");
  });
  using store = openStore(server, { signal: stop.signal });

  await assertRejects(() => store.read("a"), Error, "stopped");
});

Deno.test("a closed port is reported as unreachable", async () => {
  const server = serve(() => new Response(""));
  await server.shutdown();
  using store = openStore(server);

  await assertRejects(() => store.read("a"), Error, "unreachable");
});

Deno.test("an S3 server is trusted only with its CA", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const { cert, key } = await authority.issue("s3");
    await using server = serve(() => new Response("x"), {
      cert: await Deno.readTextFile(cert),
      key: await Deno.readTextFile(key),
    });
    const endpoint = `https://127.0.0.1:${server.addr.port}`;

    using withoutCa = openStore(server, { endpoint });
    using withCa = openStore(server, { endpoint, caCerts: [await Deno.readTextFile(authority.ca)] });

    await assertRejects(() => withoutCa.read("a"), Error, "is not trusted");
    assertEquals(await withCa.read("a"), new TextEncoder().encode("x"));
  }));

// The cheaper storage classes bill every object as at least 128 KiB.
const LARGE = new Uint8Array(200_000);
const SMALL = new Uint8Array(1000);

/** Uploads an object with KMS encryption and the storage class GLACIER_IR configured. Returns the request's headers. */
async function headersOfUpload(key: string, bytes: Uint8Array<ArrayBuffer>): Promise<Headers> {
  let headers = new Headers();
  await using server = serve((request) => {
    headers = new Headers(request.headers);
    return uploadAccepted();
  });
  using store = openStore(server, {
    storage: { s3Encryption: "aws:kms", s3KmsKey: "alias/a", s3StorageClass: "GLACIER_IR" },
  });
  await store.create(key, bytes);
  return headers;
}

Deno.test("every upload has a checksum and the configured encryption", async () => {
  const objects = { "a/base/b/0": LARGE, "a/wal/b": LARGE, "a/wal/c": SMALL, "probes/a": SMALL };
  for (const [key, bytes] of Object.entries(objects)) {
    const headers = await headersOfUpload(key, bytes);

    assertEquals(headers.get("x-amz-checksum-sha256"), createHash("sha256").update(bytes).digest("base64"), key);
    assertEquals(headers.get("x-amz-server-side-encryption"), "aws:kms", key);
    assertEquals(headers.get("x-amz-server-side-encryption-aws-kms-key-id"), "alias/a", key);
  }
});

Deno.test("a large upload has the configured storage class", async () => {
  const ofBackup = await headersOfUpload("a/base/b/0", LARGE);
  const ofWal = await headersOfUpload("a/wal/b", LARGE);

  assertEquals(ofBackup.get("x-amz-storage-class"), "GLACIER_IR");
  assertEquals(ofWal.get("x-amz-storage-class"), "GLACIER_IR");
});

Deno.test("a small upload has no storage class", async () => {
  const headers = await headersOfUpload("a/wal/c", SMALL);

  assertEquals(headers.get("x-amz-storage-class"), null);
});

Deno.test("the tiny upload that tests a repository has the configured storage class", async () => {
  const headers = await headersOfUpload("probes/a", new Uint8Array(1));

  assertEquals(headers.get("x-amz-storage-class"), "GLACIER_IR");
});

/** Starts a fake S3 server. */
function serve(
  respond: (request: Request) => Response | Promise<Response>,
  tls: Partial<Deno.TlsCertifiedKeyPem> = {},
): Deno.HttpServer<Deno.NetAddr> {
  const [port = 0] = allocatePorts(1);
  return Deno.serve({ hostname: "127.0.0.1", port, onListen: () => {}, ...tls }, async (request) => {
    await request.arrayBuffer().catch(() => {});
    return respond(request);
  });
}

/** Calls `createS3Store()` for a bucket on this server. */
function openStore(
  { addr }: Deno.HttpServer<Deno.NetAddr>,
  changes: Partial<S3StoreOptions> = {},
  clock = createSkippingClock(),
): ReturnType<typeof createS3Store> {
  return createS3Store({
    bucket: "b",
    prefix: "",
    endpoint: `http://127.0.0.1:${addr.port}`,
    region: "r",
    caCerts: [],
    credentials: () => Promise.resolve({ accessKeyId: "a", secretAccessKey: "s", sessionToken: null }),
    signal: new AbortController().signal,
    ...changes,
  }, clock);
}

function uploadAccepted(): Response {
  return new Response("", { headers: { etag: '"1"' } });
}
