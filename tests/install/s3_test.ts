/**
 * Tests the S3 store, in which pgraft keeps backups, against real servers: MinIO and SeaweedFS. Requests pass through a
 * proxy that injects faults, unless they use `directEndpoint`. `checkStoreContract()` runs the steps that every kind of
 * store must pass, and `randomObject()` returns so many random bytes.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { createHash } from "node:crypto";
import { createS3Store, type S3StoreOptions } from "../../server/backup/storage/s3.ts";
import type { S3Credentials } from "../../server/backup/storage/s3_credentials.ts";
import { needing } from "../kits/programs.ts";
import { type S3Fault, type S3Server, startS3Server } from "../kits/s3/mod.ts";
import { assertStored, checkStoreContract, createSkippingClock, randomObject } from "../kits/server/store/mod.ts";

type Changes = Partial<S3StoreOptions & S3Credentials>;

/** How many requests in a row a fault affects. */
const FAULTY_REQUESTS = 2;
/** One object that arrives at once, and one that takes many packets. */
const OBJECT_SIZES = [5000, 500_000];

const FAULTS: readonly { readonly fault: S3Fault; readonly description: string }[] = [
  { fault: "slow", description: "slow responses" },
  { fault: "500", description: "HTTP 500" },
  { fault: "away", description: "connections that close at once" },
  { fault: "half upload", description: "requests that are cut in half" },
  { fault: "half answer", description: "responses that are cut in half" },
  { fault: "lost answer", description: "lost responses" },
  { fault: "random mix", description: "a random mix of faults" },
];

const PREFIX_THAT_NEEDS_ESCAPING = "R&D's (é)/a+b";

Deno.test({
  ...needing("a MinIO bucket works as a backup repository", "minio"),
  fn: async (t) => {
    await using server = await startS3Server();
    const leastPrivilege = await server.credentialsFor([
      "s3:PutObject",
      "s3:GetObject",
      "s3:ListBucket",
      "s3:DeleteObject",
    ]);
    using store = openStore(server, {
      endpoint: server.directEndpoint,
      prefix: PREFIX_THAT_NEEDS_ESCAPING,
      ...leastPrivilege,
    });

    await checkStoreContract(t, store);
    await t.step("with Object Lock", (t) => checkObjectLock(t, server));
    await checkStorageOptions(t, server);
    await checkBadInput(t, server);
    await checkFaults(t, server);
  },
});

Deno.test({
  ...needing("a SeaweedFS bucket works as a backup repository", "weed"),
  fn: async (t) => {
    await using server = await startS3Server("weed");
    using store = openStore(server, { endpoint: server.directEndpoint, prefix: PREFIX_THAT_NEEDS_ESCAPING });

    await checkStoreContract(t, store);
    await t.step("a wrong secret is refused", () => assertRefused(server, { secretAccessKey: "hunter2" }, /secret/));
    await checkFaults(t, server);
  },
});

/** The steps follow one object, in order. */
async function checkObjectLock(t: Deno.TestContext, server: S3Server): Promise<void> {
  await createLockedBucket(server);
  using store = openStore(server, { bucket: "locked" });
  const bytes = randomObject(200_000);

  await t.step("an object is created only once", async () => {
    assertEquals(await store.create("x", bytes), "created");
    assertEquals(await store.create("x", bytes), "exists");
  });

  const { headers } = await server.request("HEAD", "locked/x", { "x-amz-checksum-mode": "ENABLED" });

  await t.step("the object has the checksum that a lock requires", () => {
    assertEquals(headers.get("x-amz-checksum-sha256"), createHash("sha256").update(bytes).digest("base64"));
  });

  await t.step("removing the object hides it", async () => {
    await store.remove("x");

    assertEquals(await store.read("x"), null);
    assertEquals(await store.list(""), []);
  });

  await t.step("its locked version remains", async () => {
    const version = `locked/x?versionId=${headers.get("x-amz-version-id")}`;

    assert(!(await server.request("DELETE", version)).ok);
    assert((await server.request("HEAD", version)).ok);
  });

  await t.step("its key can be used again", async () => {
    assertEquals(await store.create("x", bytes), "created");
  });
}

async function checkStorageOptions(t: Deno.TestContext, server: S3Server): Promise<void> {
  // "test-key" is the only KMS key that the server has.
  const encryptions = [
    { s3Encryption: "AES256", s3KmsKey: null },
    { s3Encryption: "aws:kms", s3KmsKey: "test-key" },
  ] as const;
  for (const { s3Encryption, s3KmsKey } of encryptions) {
    await t.step(`an object gets the configured storage class and ${s3Encryption} encryption`, async () => {
      using store = openStore(server, { storage: { s3Encryption, s3KmsKey, s3StorageClass: "REDUCED_REDUNDANCY" } });
      const key = `sealed/${s3KmsKey}`;
      const bytes = randomObject(200_000);

      await store.create(key, bytes);

      await assertStored(store, key, bytes);
      const { headers } = await server.request("HEAD", `${server.bucket}/${key}`);
      assertEquals(headers.get("x-amz-server-side-encryption"), s3Encryption);
      assertEquals(headers.get("x-amz-storage-class"), "REDUCED_REDUNDANCY");
    });
  }

  // pgraft tests a repository by writing a small object under probes/.
  await t.step("a probe reports a storage class that the server lacks", async () => {
    using store = openStore(server, { storage: { s3StorageClass: "GLACIER_IR" } });

    await assertRejects(() => store.create("probes/x", randomObject(1)), Error, "correct s3_storage_class");
  });

  await t.step("a probe reports an unknown KMS key", async () => {
    using store = openStore(server, { storage: { s3Encryption: "aws:kms", s3KmsKey: "other" } });

    await assertRejects(() => store.create("probes/x", randomObject(1)), Error, "check s3_kms_key");
  });
}

async function checkBadInput(t: Deno.TestContext, server: S3Server): Promise<void> {
  // These credentials have only one permission, which none of the calls needs.
  const withoutPermission = await server.credentialsFor(["s3:GetBucketLocation"]);
  const cases: { mistake: string; changes: Changes; error: RegExp }[] = [
    { mistake: "a missing permission", changes: withoutPermission, error: /AccessDenied.*permission for s3:/ },
    { mistake: "a wrong access key", changes: { accessKeyId: "nobody" }, error: /check aws_access_key_id/ },
    { mistake: "a wrong secret", changes: { secretAccessKey: "hunter2" }, error: /check aws_secret_access_key/ },
    { mistake: "a wrong token", changes: { sessionToken: "old" }, error: /session token is invalid/ },
    { mistake: "a missing bucket", changes: { bucket: "other" }, error: /does not exist/ },
    // The server's region is eu-test-1.
    { mistake: "a wrong region", changes: { region: "us-west-2" }, error: /set the region to eu-test-1/ },
  ];
  for (const { mistake, changes, error } of cases) {
    await t.step(`the error explains ${mistake}`, () => assertRefused(server, changes, error));
  }

  await t.step("the error explains a clock that is ahead", async () => {
    using _clock = shiftClock({ minutes: 3 * 60 });

    await assertRefused(server, {}, /about 3 h ahead of/);
  });

  await t.step("the error explains a clock that is behind", async () => {
    using _clock = shiftClock({ minutes: -40 });

    await assertRefused(server, {}, /about 40 min behind/);
  });

  await t.step("an upload that is refused before all of it is sent reports why", async () => {
    using store = openStore(server, { endpoint: server.directEndpoint, secretAccessKey: "hunter2" });

    // The object is too large for the socket buffers, so the refusal arrives during the upload.
    await assertRejects(() => store.create("x", new Uint8Array(20_000_000)), Error, "aws_secret_access_key");
  });
}

async function checkFaults(t: Deno.TestContext, server: S3Server): Promise<void> {
  using store = openStore(server);

  for (const { fault, description } of FAULTS) {
    await t.step(`each call survives ${description}`, async () => {
      for (const size of OBJECT_SIZES) await assertCallsSurvive(server, fault, size);
    });
  }

  await t.step("a retried upload finds the object whose response was lost", async () => {
    for (const size of OBJECT_SIZES) {
      server.setFault("lost answer", FAULTY_REQUESTS);

      const result = await store.create(`retried/${size}`, randomObject(size));

      // The first attempt has stored the object, although the client never learned of it.
      assertEquals(result, "exists");
    }
  });

  await t.step("an upload that is interrupted at every attempt leaves no object", async () => {
    // Without a count, the fault affects all requests.
    server.setFault("half upload");

    await assertRejects(() => store.create("half", randomObject(500_000)), Error, "closed the connection");

    server.setFault("none");
    assertEquals(await store.read("half"), null);
  });
}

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

/** Creates, reads, lists and removes an object. The first attempts of each call meet the fault. */
async function assertCallsSurvive(server: S3Server, fault: S3Fault, size: number): Promise<void> {
  using store = openStore(server);
  const bytes = randomObject(size);
  const folder = `${fault.replace(" ", "-")}/${size}`;

  server.setFault(fault, FAULTY_REQUESTS);
  await store.create(`${folder}/x`, bytes);

  server.setFault(fault, FAULTY_REQUESTS);
  await assertStored(store, `${folder}/x`, bytes);

  server.setFault(fault, FAULTY_REQUESTS);
  assertEquals(await store.list(folder), ["x"]);

  server.setFault(fault, FAULTY_REQUESTS);
  await store.remove(`${folder}/x`);
  assertEquals(await store.read(`${folder}/x`), null);
}

/** Asserts that every call fails with the expected error, the same each time, without revealing the secret. */
async function assertRefused(server: S3Server, changes: Changes, expected: RegExp): Promise<void> {
  using store = openStore(server, changes);
  const calls = [
    () => store.create("x", randomObject(1)),
    () => store.read("x"),
    () => store.list("a"),
    () => store.remove("x"),
  ];

  for (const call of calls) {
    const first = await assertRejects(call, Error);
    const second = await assertRejects(call, Error);

    assertMatch(first.message, expected);
    assertEquals(second.message, first.message);
    assert(!first.message.includes(changes.secretAccessKey ?? server.secretAccessKey));
  }
}

/** Makes `Date` wrong by this much, until the result is disposed. Requests are signed with that time. */
function shiftClock({ minutes }: { readonly minutes: number }): Disposable {
  const RealDate = Date;
  const now = (): number => RealDate.now() + minutes * 60_000;
  globalThis.Date = new Proxy(RealDate, {
    construct: (_target, [time = now()]) => new RealDate(time),
    get: (target, name) => name === "now" ? now : Reflect.get(target, name),
  });
  return { [Symbol.dispose]: () => void (globalThis.Date = RealDate) };
}

/** Creates the bucket `locked`, whose objects nobody can delete for a day. */
async function createLockedBucket(server: S3Server): Promise<void> {
  const lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>" +
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
  const md5 = createHash("md5").update(lock).digest("base64");
  assert((await server.request("PUT", "locked", { "x-amz-bucket-object-lock-enabled": "true" })).ok);
  assert((await server.request("PUT", "locked?object-lock=", { "content-md5": md5 }, lock)).ok);
}
