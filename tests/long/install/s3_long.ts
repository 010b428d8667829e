import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { createS3Store, type S3Credentials, type S3StoreOptions } from "../../../server/backup/s3_target.ts";
import { isS3ServerInstalled, type S3Server, startS3Server } from "../../kits/s3/mod.ts";
import { assertStored, checkStoreContract, createPatientClock, randomObject } from "../../kits/server/store/mod.ts";

type Changes = Partial<S3StoreOptions & S3Credentials>;

function open(server: S3Server, changes: Changes = {}): ReturnType<typeof createS3Store> {
  return createS3Store({
    ...server,
    prefix: "",
    caCerts: [],
    credentials: () => Promise.resolve({ ...server, ...changes }),
    signal: new AbortController().signal,
    ...changes,
  }, createPatientClock());
}

async function checkFaults(t: Deno.TestContext, server: S3Server): Promise<void> {
  using store = open(server);
  for (const fault of ["slow", "500", "away", "half upload", "half answer", "lost answer", "random mix"] as const) {
    await t.step(`each call survives the fault "${fault}"`, async () => {
      for (const bytes of [randomObject(5000), randomObject(500_000)]) {
        const folder = `${fault.replace(" ", "-")}/${bytes.length}`;
        server.setFault(fault, 2);
        const result = await store.create(`${folder}/x`, bytes);
        if (fault === "lost answer") assertEquals(result, "exists");
        server.setFault(fault, 2);
        await assertStored(store, `${folder}/x`, bytes);
        server.setFault(fault, 2);
        assertEquals(await store.list(folder), ["x"]);
        server.setFault(fault, 2);
        await store.remove(`${folder}/x`);
        assertEquals(await store.read(`${folder}/x`), null);
      }
    });
  }
  await t.step("half an upload is no object", async () => {
    server.setFault("half upload");
    await assertRejects(() => store.create("half", randomObject(500_000)), Error, "drops the connection");
    server.setFault("none");
    assertEquals(await store.read("half"), null);
  });
}

async function assertRefused(server: S3Server, changes: Changes, expected: RegExp): Promise<void> {
  using store = open(server, changes);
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
    ["a lack of rights", await server.credentialsFor(["s3:GetBucketLocation"]), /AccessDenied.*the right s3:/],
    ["a wrong access key", { accessKeyId: "nobody" }, /check aws_access_key_id/],
    ["a wrong secret", { secretAccessKey: "hunter2" }, /check aws_secret_access_key/],
    ["a wrong token", { sessionToken: "old" }, /session token is wrong/],
    ["a missing bucket", { bucket: "other" }, /does not exist/],
    ["a wrong region", { region: "us-west-2" }, /set the region to eu-test-1/],
  ];
  for (const [what, changes, expected] of cases) {
    await t.step(`${what} is named`, () => assertRefused(server, changes, expected));
  }
  await t.step("a wrong clock is named", async () => {
    const { now } = Date;
    try {
      Date.now = () => now() + 3 * 3_600_000;
      await assertRefused(server, {}, /about 3 h ahead of/);
      Date.now = () => now() - 40 * 60_000;
      await assertRefused(server, {}, /about 40 min behind/);
    } finally {
      Date.now = now;
    }
  });
  await t.step("a large upload learns why it is refused", async () => {
    using store = open(server, { endpoint: server.directEndpoint, secretAccessKey: "hunter2" });
    await assertRejects(() => store.create("x", new Uint8Array(20_000_000)), Error, "aws_secret_access_key");
  });
}

const ignore = !isS3ServerInstalled();

Deno.test(`a bucket of a real S3 server is a backup target${ignore ? " (needs minio)" : ""}`, { ignore }, async (t) => {
  await using server = await startS3Server();
  using store = open(server, {
    endpoint: server.directEndpoint,
    prefix: "R&D's (é)/a+b",
    ...await server.credentialsFor(["s3:PutObject", "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"]),
  });
  await checkStoreContract(t, store);
  await checkBadInput(t, server);
  await checkFaults(t, server);
});
