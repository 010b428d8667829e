// Answers that a healthy server never gives. tests/install/s3_test.ts uses a real one.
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

function serve(
  answer: (request: Request) => Response | Promise<Response>,
  tls: Partial<Deno.TlsCertifiedKeyPem> = {},
): Deno.HttpServer<Deno.NetAddr> {
  const [port = 0] = allocatePorts(1);
  return Deno.serve({ hostname: "127.0.0.1", port, onListen: () => {}, ...tls }, async (request) => {
    await request.arrayBuffer().catch(() => {});
    return answer(request);
  });
}

function open(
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

Deno.test("a strange answer is a failure, and only a passing one is retried", async () => {
  for (
    const [call, status, body, expected, tries] of [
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
    ] as const
  ) {
    let requests = 0;
    await using server = serve(() => {
      requests += 1;
      return new Response(body, { status, headers: { location: "/moved" } });
    });
    using store = open(server);
    await assertRejects(() => store[call]("a", new Uint8Array(1)), Error, expected);
    assertEquals(requests, tries, expected);
  }
});

Deno.test("a silent server fails a small call while a large upload goes on", async () => {
  const clock = createSkippingClock();
  const answer = Promise.withResolvers<void>();
  let requests = 0;
  await using server = serve(async () => {
    requests += 1;
    await answer.promise;
    return new Response("", { headers: { etag: '"1"' } });
  });
  using store = open(server, {}, clock);
  const large = store.create("large", new Uint8Array(4_000_000));
  const small = assertRejects(() => store.create("small", new Uint8Array(1)), Error, "the request timed out");
  for (const count of [2, 3]) {
    await pollUntil(() => requests >= count || null, POLLING);
    clock.expire(60_000);
  }
  await small.finally(answer.resolve);
  assertEquals([await large, requests], ["created", 3]);
});

Deno.test("the signal ends a call to S3 with its reason", async () => {
  const stop = new AbortController();
  await using server = serve(() => {
    stop.abort(new Error("stopped"));
    return new Response("");
  });
  using store = open(server, { signal: stop.signal });
  await assertRejects(() => store.read("a"), Error, "stopped");
});

Deno.test("a closed port is named as unreachable", async () => {
  const server = serve(() => new Response(""));
  await server.shutdown();
  using store = open(server);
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
    using wary = open(server, { endpoint });
    await assertRejects(() => wary.read("a"), Error, "is not trusted");
    using store = open(server, { endpoint, caCerts: [await Deno.readTextFile(authority.ca)] });
    assertEquals((await store.read("a"))?.length, 1);
  }));

Deno.test("a put has a checksum and the encryption, and only what is large has the storage class", async () => {
  let headers = new Headers();
  await using server = serve((request) => {
    headers = new Headers(request.headers);
    return new Response("", { headers: { etag: '"1"' } });
  });
  using store = open(server, {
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
