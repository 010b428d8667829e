/**
 * Tests `pgraft ctl backup setup`, which validates a repository on every node and then configures it cluster-wide.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

/** Asserts that `backup setup` fails with the expected error, and leaves the settings unchanged. */
async function assertRefused(cluster: PgCluster, line: string, expectedError: RegExp, input = ""): Promise<void> {
  const before = await runCtl(cluster, "backup settings");
  const { code, err } = await tryCtl(cluster, `backup setup ${line} --yes`, input);
  assert(code !== 0, line);
  assertMatch(err, expectedError);
  assertEquals(await runCtl(cluster, "backup settings"), before);
}

function untilArchivingTo(cluster: PgCluster, repository: string): Promise<BackupsJson> {
  return untilBackups(
    cluster,
    `all nodes archive to ${repository}`,
    ({ archive, health }) => archive?.repository === repository && health?.problems.length === 0,
  );
}

async function refusesInvalidSetups(cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  await assertRefused(cluster, `${root}/absent`, /Nothing was changed\. node1, node2: .*mount it/);
  await assertRefused(cluster, `${path} --keep-for soon`, /Invalid value "soon" for --keep-for; allowed/);
  await assertRefused(cluster, "''", /REPOSITORY must be/);

  // A dry run leaves nothing behind either.
  await runCtl(cluster, `backup setup ${path} --dry-run`);
  assertEquals((await Array.fromAsync(Deno.readDir(path))).filter(({ isFile }) => isFile), []);
  assertEquals(await listNames(join(path, "probes")), []);
  assertMatch(await runCtl(cluster, "backup list"), /Backups are disabled; .*backup setup/);
}

async function setsUp(cluster: PgCluster, { path }: TestRepository): Promise<void> {
  const { agent } = cluster.node(2);
  await runCtl(cluster, "backup setup --test-interval 0");

  assertMatch(
    await runShellOnNode(agent, docBlock("docs/operate/backups.md#setup", { "/mnt/backups/shop": path })),
    /Backups will be stored in/,
  );
  await untilArchivingTo(cluster, path);

  assertMatch(
    await runShellOnNode(agent, docBlock("docs/operate/backups.md#settings")),
    BACKUP.retentionFromCluster,
  );

  await untilRestorable(cluster);
  assertMatch(
    await runWithNodeFlags(flagsOfNode(cluster.node(2)), "pgraft ctl backup restore --time latest --dry-run"),
    /Backup /,
  );
}

async function versionsTheSettings(cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  assertMatch(await runCtl(cluster, "config history"), /\+ backup.keep_for = 30d/);

  assertMatch(
    (await tryCtl(cluster, `config set backup.repository=${root}/absent --yes`)).err,
    /node1, node2: .*mount it/,
  );

  await runCtl(cluster, "config set backup.max_rate=100MB work_mem=8MB");
  const undone = await runCtl(cluster, "config rollback 2");
  assertMatch(undone, /- backup.max_rate = 100MB/);
  assertEquals(await runCtl(cluster, "config get backup.repository"), `${path}\n`);
  assertEquals(await runCtl(cluster, "config get backup.keep_for"), "30d\n");
}

async function namesAMemberThatIsDown(cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  const node = await cluster.add(3);
  await cluster.settled();
  await untilArchivingTo(cluster, path);
  assertMatch(await runShellOnNode(node.agent, "pgraft ctl backup settings"), /^keep_for +30d/m);

  await node.kill();
  await assertRefused(cluster, root, /node3 is unreachable/);
  assertMatch(await runCtl(cluster, `backup setup ${path}`), /node3 is down/);
}

async function rewritesLostMarker(cluster: PgCluster, { path }: TestRepository): Promise<void> {
  const file = join(path, "pgraft-target.json");
  const marker = await Deno.readTextFile(file);

  await Deno.remove(file);
  await onPrimary(cluster, "create table later ()");
  await untilRestorable(cluster);

  await until(async () => assertEquals(await Deno.readTextFile(file), marker), {
    what: "the marker is back",
    timeoutMs: BACKUP_WAIT_MS,
  });
}

async function turnsOff(cluster: PgCluster, { path }: TestRepository): Promise<void> {
  const { archive } = await untilRestorable(cluster);

  await runShellOnNode(
    cluster.node(1).agent,
    docBlock("docs/operate/backups.md#off", { "backup off": "backup off --yes" }),
  );

  await untilBackups(cluster, "backups are off", ({ archive, health }) => archive === null && health === null);
  assert(await pathExists(join(path, "archives", archive?.id ?? "none")));
  assertMatch(await Deno.readTextFile(join(path, "ended", archive?.id ?? "none")), /continued without backups/);

  cluster.node(3).restart();
  await cluster.settled();
}

async function movesToABucket(cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  await using s3 = await startS3Server();
  const file = join(root, "credentials");
  const withSecret = (secret: string): string =>
    `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${secret}\n`;
  const bucket = `s3://${s3.bucket}/shop`;
  const where = `--s3-endpoint ${s3.directEndpoint} --s3-region ${s3.region}`;
  await runCtl(cluster, `backup setup ${path}`);

  await assertRefused(
    cluster,
    `${bucket} ${where} --s3-credentials -`,
    /node3: .*check aws_secret_access_key/,
    withSecret("hunter2"),
  );

  await Deno.writeTextFile(file, withSecret(s3.secretAccessKey));
  await runShellOnNode(
    cluster.node(1).agent,
    docBlock("docs/operate/backups.md#setup-s3", {
      "s3://backups/shop": bucket,
      "--s3-region eu-west-1": `${where} --yes`,
      "/media/safe/s3-credentials": file,
    }),
  );

  await untilArchivingTo(cluster, bucket);
  await untilRestorable(cluster);
  await runWithNodeFlags(flagsOfNode(cluster.node(2)), "pgraft ctl backup restore --time latest --dry-run");

  const shown = [cluster.output()];
  for (const line of ["backup settings --json", "config history --json", "health report -"]) {
    shown.push(await runCtl(cluster, line));
  }
  assertEquals(shown.filter((text) => text.includes(s3.secretAccessKey)), []);
}

Deno.test("backups are set up for the whole cluster", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 2, flags: LONG_TIMEOUT_FLAGS }, (cluster) =>
    runSteps(t, cluster, [
      ["a refused setup changes nothing", () => refusesInvalidSetups(cluster, repository)],
      ["one command turns backups on, and local commands find the repository", () => setsUp(cluster, repository)],
      [
        "the settings are versioned, and a rollback keeps the repository",
        () => versionsTheSettings(cluster, repository),
      ],
      [
        "a joining node inherits the repository, and setup names a node that is down",
        () => namesAMemberThatIsDown(cluster, repository),
      ],
      ["a deleted marker file is written again", () => rewritesLostMarker(cluster, repository)],
      ["backups can be turned off while a node is down", () => turnsOff(cluster, repository)],
      [
        "the archive moves to a bucket, whose credentials stay secret",
        () => movesToABucket(cluster, repository),
        "minio",
      ],
    ]));
});

Deno.test("backup setup refuses a directory that the nodes do not share", async () => {
  await using repository = await createTestRepository();
  // Each node runs in its own working directory, so /proc/self/cwd differs between them.
  const script = 'cd "$(mktemp -d -p "$0")" && chmod 777 . && exec "$@"';
  const command = ["sh", "-c", script, repository.root, Deno.execPath(), ...RUN_PGRAFT];

  await withPgCluster(
    { size: 2, flags: LONG_TIMEOUT_FLAGS, command },
    (cluster) =>
      assertRefused(cluster, "/proc/self/cwd", /node\d: A test object written by another node is not visible/),
  );
});

Deno.test("the repository of the bootstrapping node reaches a node that has none", async () => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, "backup-test-interval": "0" };

  await withPgCluster(
    { size: 2, flags: LONG_TIMEOUT_FLAGS, flagsOf: (id) => id === 1 ? flags : {} },
    async (cluster) => {
      await untilArchivingTo(cluster, repository.path);
      assertMatch(
        await runShellOnNode(cluster.node(2).agent, "pgraft ctl backup settings"),
        /^repository .* cluster configuration/m,
      );
    },
  );
});
