/**
 * Tests how the cluster-wide backup settings interact with each node's own configuration, and with restores.
 *
 * Node 1 bootstraps the cluster, and its backup settings become the cluster's. `flags` configure every node, and
 * `flagsOf` adds flags for one. The steps of a test share its cluster and run in order.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`. A
 * cluster takes its first backup by itself.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { type CliResult, runMain } from "../../kits/cli/cli_kit.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runWithNodeFlags,
  untilBackups,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { type S3Server, startS3Server } from "../../kits/s3/mod.ts";
import { step } from "../../kits/steps.ts";
import { NO_SCHEDULED_VERIFY, queryPreview, untilArchiveStarts } from "./support.ts";

type Flags = Readonly<Record<string, string>>;

/** Returns a `flagsOf` that gives these flags to one node, and none to the others. */
function onlyOnNode(nodeId: number, flags: Flags): (id: number) => Flags {
  return (id) => id === nodeId ? flags : {};
}

async function clusterSettingsOf(cluster: PgCluster): Promise<Record<string, string>> {
  return JSON.parse(await runCtl(cluster, "config show --json")).cluster;
}

/** Returns the table of backup settings as a node sees them. */
function backupSettingsOn({ agent }: PgNode): Promise<string> {
  return runShellOnNode(agent, "pgraft ctl backup settings");
}

/** Health names each node that cannot use the repository, or has not yet reported on it. */
function namesNoNode(health: BackupsJson["health"]): boolean {
  return !/node\d/.test(JSON.stringify(health));
}

async function addNode(cluster: PgCluster, id: number): Promise<PgNode> {
  const node = await cluster.add(id);
  await cluster.settled();
  return node;
}

Deno.test("the cluster's backup settings override a second node's own configuration", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY, "backup-interval": "0" };
  const firstFlags = { "backup-keep-for": "90d" };
  const secondFlags = { "backup-keep-for": "1d", "backup-repository": `${repository.root}/mistyped` };

  await withPgCluster({ size: 2, flags, flagsOf: (id) => id === 1 ? firstFlags : secondFlags }, async (cluster) => {
    await untilBackups(cluster, "both use the repository", ({ archive, health }) => archive && namesNoNode(health));

    const settings = await backupSettingsOn(cluster.node(2));

    assertMatch(settings, new RegExp(`^repository +${repository.path} [^]*^keep_for +90d `, "m"));
  });
});

Deno.test("a joining node inherits the first node's settings after setup has changed the repository", async (t) => {
  await using repository = await createTestRepository();
  await using next = await createTestRepository();
  const flagsOf = onlyOnNode(1, {
    ...repository.flags,
    ...NO_SCHEDULED_VERIFY,
    "backup-encrypt": "true",
    "backup-keep-for": "90d",
  });
  await withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS, flagsOf }, async (cluster) => {
    await untilArchiveStarts(cluster);
    await runCtl(cluster, `backup setup ${next.path} --yes`);
    const settingsOnNewNode = async (id: number): Promise<string> => {
      const node = await addNode(cluster, id);
      await untilBackups(cluster, "the new node has reported", ({ health }) => health && namesNoNode(health));
      return await backupSettingsOn(node);
    };

    await step(t, "it has the new repository with the first node's encryption and retention", async () => {
      const settings = await settingsOnNewNode(2);

      assertMatch(settings, new RegExp(`^repository +${next.path} [^]*^encrypt +true [^]*^keep_for +90d `, "m"));
    });

    await step(t, "it has the default of a setting that was unset, not the first node's value", async () => {
      await runCtl(cluster, "config set --unset backup.keep_for");

      const settings = await settingsOnNewNode(3);

      // The default is 14d, and the first node's value is 90d.
      assertMatch(settings, /^keep_for +14d /m);
    });
  });
});

Deno.test("backup setup while only another node's file asks for encryption and a longer retention", async (t) => {
  await using repository = await createTestRepository();
  const flagsOf = onlyOnNode(2, { "backup-encrypt": "true", "backup-keep-for": "90d" });
  await withPgCluster({ size: 1, flagsOf }, async (cluster) => {
    await addNode(cluster, 2);
    const setupArgs = ["ctl", "--api", ctlSocketOf(cluster, 1), "backup", "setup", repository.path];

    await step(t, "is refused, naming that node's settings", async () => {
      const { err } = await runMain(setupArgs);

      assertMatch(err, /node2 has backup.encrypt=true backup.keep_for=90d/);
    });

    await step(t, "makes them the cluster's settings if it repeats them", async () => {
      await runMain([...setupArgs, "--encrypt", "--keep-for=90d"]);

      const settings = await clusterSettingsOf(cluster);
      assertEquals(settings["backup.encrypt"], "true");
      assertEquals(settings["backup.keep_for"], "90d");
    });
  });
});

Deno.test(needing("S3 credentials in the environment of only the first node", "minio"), async (t) => {
  await using repository = await createTestRepository();
  await using s3 = await startS3Server();
  // Every node sources this file at its start, so rewriting it changes the environment of the second node.
  const environmentFile = `${repository.root}/environment`;
  await Deno.writeTextFile(
    environmentFile,
    `export AWS_ACCESS_KEY_ID=${s3.accessKeyId} AWS_SECRET_ACCESS_KEY=${s3.secretAccessKey}`,
  );
  const command = ["sh", "-c", '. "$0" && exec "$@"', environmentFile, Deno.execPath(), ...RUN_PGRAFT];
  const flagsOf = onlyOnNode(1, {
    ...repository.flags,
    ...NO_SCHEDULED_VERIFY,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.directEndpoint,
    "backup-s3-region": s3.region,
  });

  await withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS, flagsOf, command }, async (cluster) => {
    await untilRestorable(cluster);
    await Deno.writeTextFile(environmentFile, "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY");
    const secondNode = await addNode(cluster, 2);

    await step(t, "let the second node archive as the primary", async () => {
      await runCtl(cluster, "switchover --yes");
      await onPrimary(cluster, "create table later ()");

      assertEquals((await untilRestorable(cluster)).health?.problems, []);
    });

    await step(t, "let a local command on the second node read the repository", async () => {
      await runWithNodeFlags(flagsOfNode(secondNode), "pgraft ctl backup restore --time latest --dry-run");
    });

    await step(t, "appear neither in the logs nor in the history of settings", async () => {
      const history = await runCtl(cluster, "config history --json");

      assert(!cluster.output().includes(s3.secretAccessKey));
      assert(!history.includes(s3.secretAccessKey));
    });
  });
});

/** Runs `backup setup ARGS` with a server's credentials on its standard input. */
function setUpWithCredentials(cluster: PgCluster, s3: S3Server, args = ""): Promise<CliResult> {
  const credentials = `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${s3.secretAccessKey}\n`;
  return tryCtl(cluster, `backup setup ${args} --s3-credentials - --yes`, credentials);
}

async function moveTo(cluster: PgCluster, s3: S3Server, prefix: string): Promise<void> {
  const args = `s3://${s3.bucket}/${prefix} --s3-endpoint ${s3.endpoint} --s3-region ${s3.region}`;
  const { code, err } = await setUpWithCredentials(cluster, s3, args);
  assertEquals(code, 0, err);
}

/** Waits for the next test object with which a setup tries its credentials. */
function untilNextProbe(s3: S3Server): Promise<unknown> {
  const earlierCount = s3.requests.length;
  const isProbe = (request: string): boolean => request.startsWith("PUT") && request.includes("probes");
  return until(() => s3.requests.slice(earlierCount).some(isProbe) || null, {
    what: "the credentials are tried",
    timeoutMs: BACKUP_WAIT_MS,
  });
}

Deno.test(needing("a slow change of credentials does not replace those of a concurrent move", "minio"), async () => {
  await withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    await using former = await startS3Server();
    await using next = await startS3Server();
    await runCtl(cluster, "backup setup --interval 0 --test-interval 0");
    await moveTo(cluster, former, "former");
    // Every request to the former server is now delayed.
    former.setFault("slow");

    // The move begins while the change is still trying its credentials on the former server.
    const probed = untilNextProbe(former);
    const slowChange = setUpWithCredentials(cluster, former);
    await probed;
    await Promise.all([moveTo(cluster, next, "next"), slowChange]);

    // A dry run tries the stored credentials on the next server.
    const { code, err } = await tryCtl(cluster, `backup setup s3://${next.bucket}/next --dry-run`);
    assertEquals(code, 0, err);
  });
});

Deno.test("the settings of a restored cluster", async (t) => {
  await using repository = await createTestRepository();
  const options = { size: 1, flags: { ...LONG_TIMEOUT_FLAGS, "backup-key-file": repository.keyFile } };
  await withPgCluster(options, async (original) => {
    await runCtl(original, "config set router.max_lag=7MB router.max_waiting=77 raft.election_timeout=9s");
    await runCtl(original, `backup setup ${repository.path} --test-interval 0`);
    await untilRestorable(original);
  });
  const command = `pgraft restore --to latest --repository ${repository.path} --router-max-waiting 5`;

  await withRestoredCluster(options, command, async (restored) => {
    await restored.settled();
    const settings = await clusterSettingsOf(restored);
    const settingsIn = (section: string): [string, string][] =>
      Object.entries(settings).filter(([name]) => name.startsWith(`${section}.`));

    await step(t, "include the router settings that the command does not override", () => {
      // router.max_waiting is absent, because the command's flag --router-max-waiting overrides it.
      assertEquals(settingsIn("router"), [["router.max_lag", "7MB"]]);
    });

    await step(t, "do not include the Raft timeouts", () => {
      assertEquals(settingsIn("raft"), []);
    });

    await step(t, "name the command's repository", () => {
      assertEquals(settings["backup.repository"], repository.path);
    });

    await step(t, "make it take a full backup", async () => {
      const { backups } = await untilRestorable(restored);

      // Only an incremental backup has a parent.
      assertEquals(backups.map(({ parent }) => parent), [null]);
    });
  });
});

Deno.test("a restored cluster encrypts its backups if only the restore command asked for it", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ size: 1, flags: { ...flags, ...repository.encryptedFlags } }, untilRestorable);
  const command = `pgraft restore --to latest --backup-key-file ${repository.keyFile} --backup-encrypt`;

  await withRestoredCluster({ size: 1, flags }, command, async (restored) => {
    const { backup_key: key } = await untilArchiveStarts(restored);

    assertEquals(key?.encrypts, true);
  });
});

Deno.test("--before-drop finds the last drop of a table, despite a long upload_interval", async () => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, ...NO_SCHEDULED_VERIFY, "backup-upload-interval": "40s" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    await untilBackups(cluster, "the first backup has ended", ({ backups }) => backups.length > 0);
    // A finished segment is uploaded at once, but the second drop waits for the interval.
    await onPrimary(cluster, "create table t as select 'old'", "drop table t", "select pg_switch_wal()");
    await onPrimary(cluster, "create table t as select 'new'", "drop table t");

    const rows = await queryPreview(cluster.node(1), "pgraft ctl backup restore --before-drop t", "table t");

    assertEquals(rows, [["new"]]);
  });
});
