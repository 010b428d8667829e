/**
 * Tests `pgraft ctl backup setup`, which validates a repository on every node and then configures it cluster-wide.
 *
 * The steps of the first test run in order on one cluster, which starts with two nodes and no backups. `docBlock()`
 * returns a command from the documentation, with some words replaced. The guide's setup keeps backups for 30 days.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `runCtl()`, `runShellOnNode()` and `runWithNodeFlags()` fail unless their command succeeds.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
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
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { NO_SCHEDULED_VERIFY, restorableArchiveId } from "./support.ts";

/** Reads the repository with what the node's machine knows, and restores nothing. */
const LOCAL_DRY_RUN = "pgraft ctl backup restore --time latest --dry-run";

Deno.test("backups are set up for the whole cluster", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 2, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    await runRefusalSteps(t, cluster, repository);
    await runSetupSteps(t, cluster, repository);
    await runThirdNodeSteps(t, cluster, repository);
    await t.step({ ...needing("a move to a bucket", "minio"), fn: (t) => runBucketSteps(t, cluster, repository) });
  });
});

/** Asserts that `backup setup ARGS` fails with the expected error, and leaves the settings unchanged. */
async function assertRefused(cluster: PgCluster, args: string, expectedError: RegExp, input = ""): Promise<void> {
  const settingsBefore = await runCtl(cluster, "backup settings");
  const { code, err } = await tryCtl(cluster, `backup setup ${args} --yes`, input);
  assertNotEquals(code, 0, args);
  assertMatch(err, expectedError);
  assertEquals(await runCtl(cluster, "backup settings"), settingsBefore);
}

function untilArchivingTo(cluster: PgCluster, repository: string): Promise<BackupsJson> {
  return untilBackups(
    cluster,
    `all nodes archive to ${repository}`,
    ({ archive, health }) => archive?.repository === repository && health?.problems.length === 0,
  );
}

async function runRefusalSteps(t: Deno.TestContext, cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  await step(t, "a directory that does not exist is refused", async () => {
    await assertRefused(cluster, `${root}/absent`, /Nothing was changed\. node1, node2: .*mount it/);
  });

  await step(t, "an invalid value is refused", async () => {
    await assertRefused(cluster, `${path} --keep-for soon`, /Invalid value "soon" for --keep-for; allowed/);
  });

  await step(t, "an empty repository argument is refused", async () => {
    await assertRefused(cluster, "''", /REPOSITORY must be/);
  });

  await step(t, "a dry run changes nothing", async () => {
    await runCtl(cluster, `backup setup ${path} --dry-run`);

    const entries = await Array.fromAsync(Deno.readDir(path));
    assertEquals(entries.filter(({ isFile }) => isFile), []);
    // The nodes write their test objects to `probes`.
    assertEquals(await listNames(join(path, "probes")), []);
    assertMatch(await runCtl(cluster, "backup list"), /Backups are disabled; .*backup setup/);
  });
}

async function runSetupSteps(t: Deno.TestContext, cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  const node = cluster.node(2);
  // No scheduled test restores.
  await runCtl(cluster, "backup setup --test-interval 0");

  await step(t, "one command turns backups on for all nodes", async () => {
    const command = docBlock("docs/operate/backups.md#setup", { "/mnt/backups/shop": path });

    const output = await runShellOnNode(node.agent, command);

    assertMatch(output, /Backups will be stored in/);
    await untilArchivingTo(cluster, path);
  });

  await step(t, "backup settings shows that the retention is the cluster's", async () => {
    const output = await runShellOnNode(node.agent, docBlock("docs/operate/backups.md#settings"));

    assertMatch(output, BACKUP.retentionFromCluster);
  });

  await step(t, "a local command finds the repository", async () => {
    await untilRestorable(cluster);

    assertMatch(await runWithNodeFlags(flagsOfNode(node), LOCAL_DRY_RUN), /Backup /);
  });

  await step(t, "config history shows the setup", async () => {
    assertMatch(await runCtl(cluster, "config history"), /\+ backup.keep_for = 30d/);
  });

  await step(t, "config set validates a repository as setup does", async () => {
    const { err } = await tryCtl(cluster, `config set backup.repository=${root}/absent --yes`);

    assertMatch(err, /node1, node2: .*mount it/);
  });

  await step(t, "config rollback undoes a backup setting, but keeps the repository and its retention", async () => {
    await runCtl(cluster, "config set backup.max_rate=100MB work_mem=8MB");

    // Version 2 of the settings precedes the setup of the repository.
    const output = await runCtl(cluster, "config rollback 2");

    assertMatch(output, /- backup.max_rate = 100MB/);
    assertEquals(await runCtl(cluster, "config get backup.repository"), `${path}\n`);
    assertEquals(await runCtl(cluster, "config get backup.keep_for"), "30d\n");
  });
}

/** Adds node 3, which is down for most of these steps. Leaves it running, and backups off. */
async function runThirdNodeSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  const { root, path } = repository;
  const thirdNode = await cluster.add(3);
  await cluster.settled();

  await step(t, "a joining node inherits the backup settings", async () => {
    await untilArchivingTo(cluster, path);

    assertMatch(await runShellOnNode(thirdNode.agent, "pgraft ctl backup settings"), /^keep_for +30d/m);
  });

  await thirdNode.kill();

  await step(t, "a new repository is refused while a node is down", async () => {
    // `root`, the parent of the current repository, serves as the new one.
    await assertRefused(cluster, root, /node3 is unreachable/);
  });

  await step(t, "a setup of the current repository names the node that is down", async () => {
    assertMatch(await runCtl(cluster, `backup setup ${path}`), /node3 is down/);
  });

  await step(t, "the file that marks the directory as a repository is written again if deleted", async () => {
    const markerFile = join(path, "pgraft-target.json");
    const marker = await Deno.readTextFile(markerFile);

    await Deno.remove(markerFile);
    await onPrimary(cluster, "create table later ()");
    await untilRestorable(cluster);

    await until(async () => assertEquals(await Deno.readTextFile(markerFile), marker), {
      what: "the marker is back",
      timeoutMs: BACKUP_WAIT_MS,
    });
  });

  const archiveId = await restorableArchiveId(cluster);

  await step(t, "backups can be turned off while a node is down", async () => {
    const command = docBlock("docs/operate/backups.md#off", { "backup off": "backup off --yes" });

    await runShellOnNode(cluster.node(1).agent, command);

    await untilBackups(cluster, "backups are off", ({ archive, health }) => archive === null && health === null);
  });

  await step(t, "the archive stays in the repository, marked as ended", async () => {
    assert(await pathExists(join(path, "archives", archiveId)));
    assertMatch(await Deno.readTextFile(join(path, "ended", archiveId)), /continued without backups/);
  });

  thirdNode.restart();
  await cluster.settled();
}

async function runBucketSteps(t: Deno.TestContext, cluster: PgCluster, { root, path }: TestRepository): Promise<void> {
  await using s3 = await startS3Server();
  const bucket = `s3://${s3.bucket}/shop`;
  const serverFlags = `--s3-endpoint ${s3.directEndpoint} --s3-region ${s3.region}`;
  const credentialsWith = (secret: string): string =>
    `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${secret}\n`;
  await runCtl(cluster, `backup setup ${path}`);

  await step(t, "is refused with a wrong secret", async () => {
    const args = `${bucket} ${serverFlags} --s3-credentials -`;

    await assertRefused(cluster, args, /node3: .*check aws_secret_access_key/, credentialsWith("hunter2"));
  });

  await step(t, "makes all nodes archive there", async () => {
    const credentialsFile = join(root, "credentials");
    await Deno.writeTextFile(credentialsFile, credentialsWith(s3.secretAccessKey));
    const command = docBlock("docs/operate/backups.md#setup-s3", {
      "s3://backups/shop": bucket,
      "--s3-region eu-west-1": `${serverFlags} --yes`,
      "/media/safe/s3-credentials": credentialsFile,
    });

    await runShellOnNode(cluster.node(1).agent, command);

    await untilArchivingTo(cluster, bucket);
  });

  await step(t, "gives the credentials to a local command on another node", async () => {
    await untilRestorable(cluster);

    await runWithNodeFlags(flagsOfNode(cluster.node(2)), LOCAL_DRY_RUN);
  });

  await step(t, "reveals the secret in no log and no output", async () => {
    assert(!cluster.output().includes(s3.secretAccessKey));
    for (const command of ["backup settings --json", "config history --json", "health report -"]) {
      const output = await runCtl(cluster, command);
      assert(!output.includes(s3.secretAccessKey), command);
    }
  });
}

Deno.test("backup setup refuses a directory that the nodes do not share", async () => {
  await using repository = await createTestRepository();
  // Each node runs in its own new working directory, so /proc/self/cwd differs between them.
  const runInNewDirectory = 'cd "$(mktemp -d -p "$0")" && chmod 777 . && exec "$@"';
  const command = ["sh", "-c", runInNewDirectory, repository.root, Deno.execPath(), ...RUN_PGRAFT];

  await withPgCluster({ size: 2, flags: LONG_TIMEOUT_FLAGS, command }, async (cluster) => {
    await assertRefused(cluster, "/proc/self/cwd", /node\d: A test object written by another node is not visible/);
  });
});

Deno.test("the repository of the bootstrapping node reaches a node that has none", async () => {
  await using repository = await createTestRepository();
  const flagsOf = (id: number) => id === 1 ? { ...repository.flags, ...NO_SCHEDULED_VERIFY } : {};
  await withPgCluster({ size: 2, flags: LONG_TIMEOUT_FLAGS, flagsOf }, async (cluster) => {
    await untilArchivingTo(cluster, repository.path);

    const settings = await runShellOnNode(cluster.node(2).agent, "pgraft ctl backup settings");

    assertMatch(settings, /^repository .* cluster configuration/m);
  });
});
