// Tests the S3 store with responses that a healthy server never sends. tests/install/s3_test.ts uses a real one.
import { assertEquals, assertRejects } from "@std/assert";
import { createHash } from "node:crypto";
import { pollUntil, systemClock } from "../../../base/mod.ts";
import { allocatePorts } from "../../../tests/kits/base/ports.ts";
import { makeAuthority, withCertificates } from "../../../tests/kits/certificates/mod.ts";
import { createSkippingClock } from "../../../tests/kits/server/store/mod.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import { MAX_TRANSFER_BYTES } from "./object_names.ts";
import { createS3Store, type S3StoreOptions } from "./s3.ts";

const httpStatusMessage = (status: number): string => `returned HTTP ${status}`;
const NOT_S3 = "valid S3 response";

const POLLING = { clock: systemClock(), timeoutMs: 120_000, everyMs: 10 };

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

Deno.test("an unexpected response fails the call, which is retried only if the failure is transient", async () => {
  type Case = [
    call: "create" | "read" | "remove" | "list",
    status: number,
    body: string,
    error: string,
    attempts: number,
  ];
  const cases: Case[] = [
    ["create", 409, "", httpStatusMessage(409), 5],
    ["create", 429, "", httpStatusMessage(429), 5],
    ["create", 503, "<Code>SlowDown</Code>", "503 SlowDown", 5],
    ["create", 400, "<Code>RequestTimeout</Code>", "RequestTimeout", 5],
    ["create", 501, "<Code>NotImplemented</Code>", "If-None-Match", 1],
    ["create", 400, "<Code>KMS.DisabledException</Code>", "check s3_kms_key", 1],
    ["read", 403, "<Code>InvalidObjectState</Code>", "archival storage class", 1],
    ["create", 200, "<html>", NOT_S3, 1],
    ["read", 307, "", "returned a redirect", 1],
    ["read", 404, "<html>", httpStatusMessage(404), 1],
    ["read", 200, "x".repeat(MAX_TRANSFER_BYTES + 1), REPOSITORY.objectTooLarge, 1],
    ["remove", 404, "<html>", httpStatusMessage(404), 1],
    ["list", 200, "<IsTruncated>false</IsTruncated>", NOT_S3, 1],
    ["list", 200, "<IsTruncated>true</IsTruncated></ListBucketResult>", NOT_S3, 1],
  ];

  for (const [call, status, body, expected, attempts] of cases) {
    let requests = 0;
    await using server = serve(() => {
      requests += 1;
      return new Response(body, { status, headers: { location: "/moved" } });
    });
    using store = openStore(server);

    await assertRejects(() => store[call]("a", new Uint8Array(1)), Error, expected);
    assertEquals(requests, attempts, expected);
  }
});

Deno.test("a small upload times out on an unresponsive server while a large one is still allowed to run", async () => {
  const clock = createSkippingClock();
  const respond = Promise.withResolvers<void>();
  let requests = 0;
  await using server = serve(async () => {
    requests += 1;
    await respond.promise;
    return new Response("", { headers: { etag: '"1"' } });
  });
  using store = openStore(server, {}, clock);

  const large = store.create("large", new Uint8Array(4_000_000));
  const small = assertRejects(() => store.create("small", new Uint8Array(1)), Error, "the request timed out");

  // Time out both attempts of the small upload, which are the second and third requests.
  for (const count of [2, 3]) {
    await pollUntil(() => requests >= count || null, POLLING);
    clock.expire(60_000);
  }

  await small.finally(respond.resolve);
  assertEquals([await large, requests], ["created", 3]);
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
    await assertRejects(() => withoutCa.read("a"), Error, "is not trusted");
    using store = openStore(server, { endpoint, caCerts: [await Deno.readTextFile(authority.ca)] });
    assertEquals((await store.read("a"))?.length, 1);
  }));

Deno.test("an upload has a checksum and encryption headers, and a storage class if it is large or a probe", async () => {
  let headers = new Headers();
  await using server = serve((request) => {
    headers = new Headers(request.headers);
    return new Response("", { headers: { etag: '"1"' } });
  });
  using store = openStore(server, {
    storage: { s3Encryption: "aws:kms", s3KmsKey: "alias/a", s3StorageClass: "GLACIER_IR" },
  });
  const names = ["checksum-sha256", "server-side-encryption", "server-side-encryption-aws-kms-key-id", "storage-class"];
  for (
    const [key, size, storageClass] of [
      ["a/base/b/0", 200_000, "GLACIER_IR"],
      ["a/wal/b", 200_000, "GLACIER_IR"],
      ["a/wal/c", 1000, null],
      ["probes/a", 1, "GLACIER_IR"],
    ] as const
  ) {
    const bytes = new Uint8Array(size);
    await store.create(key, bytes);

    const checksum = createHash("sha256").update(bytes).digest("base64");
    assertEquals(
      names.map((name) => headers.get(`x-amz-${name}`)),
      [checksum, "aws:kms", "alias/a", storageClass],
      key,
    );
  }
});
