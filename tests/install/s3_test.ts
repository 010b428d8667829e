/**
 * Tests the S3 store against real servers, MinIO and SeaweedFS. A proxy in front of them injects faults.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { createHash } from "node:crypto";
import { createS3Store, type S3StoreOptions } from "../../server/backup/storage/s3.ts";
import type { S3Credentials } from "../../server/backup/storage/s3_credentials.ts";
import { hasProgram } from "../kits/programs.ts";
import { type S3Server, startS3Server } from "../kits/s3/mod.ts";
import { assertStored, checkStoreContract, createSkippingClock, randomObject } from "../kits/server/store/mod.ts";

type Changes = Partial<S3StoreOptions & S3Credentials>;

/** Opens a store on the server's bucket, with `changes` to its options or credentials. Retries take no real time. */
function openStore(server: S3Server, changes: Changes = {}): ReturnType<typeof createS3Store> {
  return createS3Store({
    ...server,
    prefix: "",
    caCerts: [],
    credentials: () => Promise.resolve({ ...server, ...changes }),
    signal: new AbortController().signal,
    ...changes,
  }, createSkippingClock());
}

/** How many requests in a row a fault affects. */
const FAULTY_REQUESTS = 2;

async function checkFaults(t: Deno.TestContext, server: S3Server): Promise<void> {
  using store = openStore(server);
  for (const fault of ["slow", "500", "away", "half upload", "half answer", "lost answer", "random mix"] as const) {
    await t.step(`each call survives the fault "${fault}"`, async () => {
      for (const bytes of [randomObject(5000), randomObject(500_000)]) {
        const folder = `${fault.replace(" ", "-")}/${bytes.length}`;

        server.setFault(fault, FAULTY_REQUESTS);
        const result = await store.create(`${folder}/x`, bytes);
        // The first attempt has stored the object, so the retry finds it.
        if (fault === "lost answer") assertEquals(result, "exists");

        server.setFault(fault, FAULTY_REQUESTS);
        await assertStored(store, `${folder}/x`, bytes);

        server.setFault(fault, FAULTY_REQUESTS);
        assertEquals(await store.list(folder), ["x"]);

        server.setFault(fault, FAULTY_REQUESTS);
        await store.remove(`${folder}/x`);
        assertEquals(await store.read(`${folder}/x`), null);
      }
    });
  }

  await t.step("an interrupted upload leaves no object", async () => {
    server.setFault("half upload");
    await assertRejects(() => store.create("half", randomObject(500_000)), Error, "closed the connection");
    server.setFault("none");
    assertEquals(await store.read("half"), null);
  });
}

/** Asserts that every call fails with the expected error, the same each time, without revealing the secret. */
async function assertRefused(server: S3Server, changes: Changes, expected: RegExp): Promise<void> {
  using store = openStore(server, changes);
  for (
    const call of [
      () => store.create("x", randomObject(1)),
      () => store.read("x"),
      () => store.list("a"),
      () => store.remove("x"),
    ]
  ) {
    const { message } = await assertRejects(call, Error);
    assertMatch(message, expected);
    assert(!message.includes(changes.secretAccessKey ?? server.secretAccessKey));
    assertEquals((await assertRejects(call, Error)).message, message);
  }
}

async function checkBadInput(t: Deno.TestContext, server: S3Server): Promise<void> {
  const cases: [string, Changes, RegExp][] = [
    ["a missing permission", await server.credentialsFor(["s3:GetBucketLocation"]), /AccessDenied.*permission for s3:/],
    ["a wrong access key", { accessKeyId: "nobody" }, /check aws_access_key_id/],
    ["a wrong secret", { secretAccessKey: "hunter2" }, /check aws_secret_access_key/],
    ["a wrong token", { sessionToken: "old" }, /session token is invalid/],
    ["a missing bucket", { bucket: "other" }, /does not exist/],
    ["a wrong region", { region: "us-west-2" }, /set the region to eu-test-1/],
  ];
  for (const [what, changes, expected] of cases) {
    await t.step(`the error explains ${what}`, () => assertRefused(server, changes, expected));
  }

  await t.step("the error explains clock skew", async () => {
    const RealDate = Date;
    const shiftClock = (offsetMs: number): void => {
      const now = (): number => RealDate.now() + offsetMs;
      globalThis.Date = new Proxy(RealDate, {
        construct: (_target, [time = now()]) => new RealDate(time),
        get: (target, name) => name === "now" ? now : Reflect.get(target, name),
      });
    };
    try {
      shiftClock(3 * 3_600_000);
      await assertRefused(server, {}, /about 3 h ahead of/);
      shiftClock(-40 * 60_000);
      await assertRefused(server, {}, /about 40 min behind/);
    } finally {
      globalThis.Date = RealDate;
    }
  });

  await t.step("a large upload reports why it is refused", async () => {
    using store = openStore(server, { endpoint: server.directEndpoint, secretAccessKey: "hunter2" });
    await assertRejects(() => store.create("x", new Uint8Array(20_000_000)), Error, "aws_secret_access_key");
  });
}

const DEFAULT_LOCK = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>" +
  "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

async function checkStorage(t: Deno.TestContext, server: S3Server): Promise<void> {
  const bytes = randomObject(200_000);
  await t.step("with Object Lock, an upload has a checksum, and removing it keeps its locked version", async () => {
    assert((await server.request("PUT", "locked", { "x-amz-bucket-object-lock-enabled": "true" })).ok);
    const md5 = createHash("md5").update(DEFAULT_LOCK).digest("base64");
    assert((await server.request("PUT", "locked?object-lock=", { "content-md5": md5 }, DEFAULT_LOCK)).ok);

    using store = openStore(server, { bucket: "locked" });
    assertEquals([await store.create("x", bytes), await store.create("x", bytes)], ["created", "exists"]);
    const { headers } = await server.request("HEAD", "locked/x", { "x-amz-checksum-mode": "ENABLED" });
    assertEquals(headers.get("x-amz-checksum-sha256"), createHash("sha256").update(bytes).digest("base64"));

    await store.remove("x");
    assertEquals([await store.read("x"), await store.list("")], [null, []]);
    const version = `locked/x?versionId=${headers.get("x-amz-version-id")}`;
    assert(!(await server.request("DELETE", version)).ok);
    assert((await server.request("HEAD", version)).ok);
    assertEquals(await store.create("x", bytes), "created");
  });

  for (const [s3Encryption, s3KmsKey] of [["AES256", null], ["aws:kms", "test-key"]] as const) {
    await t.step(`objects get server-side encryption with ${s3Encryption}, and the storage class`, async () => {
      using store = openStore(server, { storage: { s3Encryption, s3KmsKey, s3StorageClass: "REDUCED_REDUNDANCY" } });
      const key = `sealed/${s3KmsKey}`;
      await store.create(key, bytes);
      await assertStored(store, key, bytes);

      const { headers } = await server.request("HEAD", `${server.bucket}/${key}`);
      assertEquals(headers.get("x-amz-server-side-encryption"), s3Encryption);
      assertEquals(headers.get("x-amz-storage-class"), "REDUCED_REDUNDANCY");
    });
  }

  await t.step("the first probe reports an invalid storage class or KMS key", async () => {
    using cold = openStore(server, { storage: { s3StorageClass: "GLACIER_IR" } });
    await assertRejects(() => cold.create("probes/x", randomObject(1)), Error, "correct s3_storage_class");

    using keyless = openStore(server, { storage: { s3Encryption: "aws:kms", s3KmsKey: "other" } });
    await assertRejects(() => keyless.create("probes/x", randomObject(1)), Error, "check s3_kms_key");
  });
}

const ignore = !hasProgram("minio");

Deno.test(`a MinIO bucket works as a backup repository${ignore ? " (needs minio)" : ""}`, { ignore }, async (t) => {
  await using server = await startS3Server();
  using store = openStore(server, {
    endpoint: server.directEndpoint,
    // The prefix needs escaping, and the credentials have only the permissions that the store needs.
    prefix: "R&D's (é)/a+b",
    ...await server.credentialsFor(["s3:PutObject", "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"]),
  });

  await checkStoreContract(t, store);
  await checkStorage(t, server);
  await checkBadInput(t, server);
  await checkFaults(t, server);
});

Deno.test(
  "a SeaweedFS bucket works as a backup repository (needs weed)",
  { ignore: !hasProgram("weed") },
  async (t) => {
    await using server = await startS3Server("weed");
    using store = openStore(server, { endpoint: server.directEndpoint, prefix: "R&D's (é)/a+b" });

    await checkStoreContract(t, store);
    await t.step("a wrong secret is refused", () => assertRefused(server, { secretAccessKey: "hunter2" }, /secret/));
    await checkFaults(t, server);
  },
);
