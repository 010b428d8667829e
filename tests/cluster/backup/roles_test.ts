/**
 * Tests S3 credentials that come from an AWS role. `FakeAws` issues them, by default with the access key ID "first" and
 * the secret "hunter2", and the session token "session". They expire after 60 minutes, and `AwsRole` renews them in the
 * last 5. While `isGarbled` is set, AWS answers with the bare secret instead of a valid document.
 *
 * @module
 */
import { assertEquals, assertNotMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS } from "../../../base/mod.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import type { RoleKeys } from "../../../server/backup/storage/aws_library.ts";
import { AwsRole } from "../../../server/backup/storage/aws_role.ts";
import { untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { createSkippingClock } from "../../kits/server/store/mod.ts";
import { FakeAws, IDENTITY_TOKEN, ROLE_SOURCES, type RoleSource } from "./fake_aws.ts";
import { NO_SCHEDULED_VERIFY } from "./support.ts";

const MINUTE_MS = 60_000;

interface RoleFixture extends AsyncDisposable {
  readonly aws: FakeAws;
  /** Moves the clocks to this minute, and requests credentials twice at once, as concurrent uploads do. */
  keysAtMinute(minute: number): Promise<RoleKeys>;
}

/** Creates a role that has got the credentials "first" at minute 0. AWS will issue "second" next. */
async function createRole(source: RoleSource): Promise<RoleFixture> {
  await using cleanup = new AsyncDisposableStack();
  const aws = cleanup.use(new FakeAws());
  for (const [name, value] of Object.entries(await aws.variablesFor(source))) {
    const inherited = Deno.env.get(name);
    Deno.env.set(name, value);
    cleanup.defer(() => inherited === undefined ? Deno.env.delete(name) : Deno.env.set(name, inherited));
  }

  // Expiry follows the wall clock, and the pause between refreshes follows the monotonic one.
  let elapsedMs = 0;
  const realNow = Date.now;
  Date.now = () => realNow() + elapsedMs;
  cleanup.defer(() => void (Date.now = realNow));
  const clock = { ...createSkippingClock(), nowMs: () => elapsedMs };

  const role = new AwsRole("eu-west-1", clock, new AbortController().signal);
  const keysAtMinute = async (minute: number): Promise<RoleKeys> => {
    elapsedMs = minute * MINUTE_MS;
    const [keys] = await Promise.all([role.keys(), role.keys()]);
    return keys;
  };
  await keysAtMinute(0);
  aws.keys = { ...aws.keys, accessKeyId: "second" };

  const owned = cleanup.move();
  return { aws, keysAtMinute, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

function assertKeys(keys: RoleKeys, accessKeyId: string): void {
  assertEquals(keys.accessKeyId, accessKeyId);
  assertEquals(keys.secretAccessKey, "hunter2");
  assertEquals(keys.sessionToken, "session");
}

for (const source of ROLE_SOURCES) {
  Deno.test(`${source}: concurrent requests fetch the credentials once`, async () => {
    await using role = await createRole(source);

    // createRole() has already made two concurrent requests, and this makes two more.
    const keys = await role.keysAtMinute(0);

    assertKeys(keys, "first");
    assertEquals(role.aws.issuedCount, 1);
  });

  Deno.test(`${source}: credentials are cached while their expiry is far off`, async () => {
    await using role = await createRole(source);

    // Renewal begins at minute 55.
    const keys = await role.keysAtMinute(45);

    assertKeys(keys, "first");
    assertEquals(role.aws.issuedCount, 1);
  });

  Deno.test(`${source}: a failed refresh is tolerated until the credentials expire`, async () => {
    await using role = await createRole(source);
    role.aws.isGarbled = true;

    const keys = await role.keysAtMinute(55);

    assertKeys(keys, "first");
    assertEquals(role.aws.issuedCount, 1);
  });

  Deno.test(`${source}: a failed refresh after expiry is an error that reveals no secret`, async () => {
    await using role = await createRole(source);
    role.aws.isGarbled = true;
    await role.keysAtMinute(55);

    const { message } = await assertRejects(() => role.keysAtMinute(61), Error, `the ${source} provided none`);

    assertNotMatch(message, /hunter2/);
    assertNotMatch(message, new RegExp(IDENTITY_TOKEN));
  });

  Deno.test(`${source}: new credentials are fetched once when AWS works again`, async () => {
    await using role = await createRole(source);
    role.aws.isGarbled = true;
    await role.keysAtMinute(55);
    await assertRejects(() => role.keysAtMinute(61));
    role.aws.isGarbled = false;

    const fetched = await role.keysAtMinute(61);
    const cached = await role.keysAtMinute(62);

    assertKeys(fetched, "second");
    assertKeys(cached, "second");
    // "first" at minute 0, and "second" at minute 61.
    assertEquals(role.aws.issuedCount, 2);
  });
}

/** Starts a node with `deno run PROGRAM` and no credentials but a role's, and waits until it has a backup in S3. */
async function assertArchivesWithRole(aws: FakeAws, source: RoleSource, program: readonly string[]): Promise<void> {
  await using s3 = await startS3Server();
  aws.keys = await s3.credentialsFor(["s3:PutObject", "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"]);
  const variables = Object.entries(await aws.variablesFor(source)).map(([name, value]) => `${name}=${value}`);
  const command = ["env", ...variables, Deno.execPath(), "run", ...program];
  const flags = {
    ...NO_SCHEDULED_VERIFY,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
  };

  await withPgCluster({ size: 1, command, flags }, untilRestorable);
}

Deno.test("a node that runs from source archives with a web identity, even after dropping root", async () => {
  await using aws = new FakeAws();

  await assertArchivesWithRole(aws, "web identity", ["-A", join(REPOSITORY_ROOT, "main.ts")]);
});

Deno.test("a node that runs from the bundle archives with an instance role, even after dropping root", async () => {
  await using aws = new FakeAws();
  const bundle = await bundleProgram(join(aws.folder, "bundle"));

  await assertArchivesWithRole(aws, "instance role", [...BUNDLE_FLAGS, bundle]);
});
