/**
 * Tests how the cluster-wide backup settings interact with each node's own configuration, and with restores.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { runMain } from "../../kits/cli/cli_kit.ts";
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
  withPreview,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { type S3Server, startS3Server } from "../../kits/s3/mod.ts";

async function settingsOf(cluster: PgCluster): Promise<Record<string, string>> {
  return JSON.parse(await runCtl(cluster, "config show --json")).cluster;
}

Deno.test("a joining node's configuration neither moves the archive nor shortens its retention", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-interval": "0", "backup-test-interval": "0" };
  const flagsOf = (id: number): Record<string, string> =>
    id === 1
      ? { "backup-keep-for": "90d" }
      : { "backup-keep-for": "1d", "backup-repository": `${repository.root}/mistyped` };

  await withPgCluster({ size: 2, flags, flagsOf }, async (cluster) => {
    await untilBackups(
      cluster,
      "both use the repository",
      ({ archive, health }) => archive && !/node\d/.test(JSON.stringify(health)),
    );

    assertMatch(
      await runShellOnNode(cluster.node(2).agent, "pgraft ctl backup settings"),
      new RegExp(`^repository +${repository.path} [^]*^keep_for +90d `, "m"),
    );
  });
});

Deno.test("a restored cluster keeps the router settings, uses the command's repository, and drops the Raft timeouts", async () => {
  await using repository = await createTestRepository();
  await withPgCluster(
    { size: 1, flags: { ...LONG_TIMEOUT_FLAGS, "backup-key-file": repository.keyFile } },
    async (cluster) => {
      await runCtl(cluster, "config set router.max_lag=7MB router.max_waiting=77 raft.election_timeout=9s");
      await runCtl(cluster, `backup setup ${repository.path} --test-interval 0`);
      await untilRestorable(cluster);
    },
  );

  // The command overrides max_waiting, so only max_lag is carried over.
  const line = `pgraft restore --to latest --repository ${repository.path} --router-max-waiting 5`;
  const flags = { ...LONG_TIMEOUT_FLAGS, "backup-key-file": repository.keyFile };
  await withRestoredCluster({ size: 1, flags }, line, async (cluster) => {
    await cluster.settled();

    const settings = await settingsOf(cluster);
    const shared = Object.entries(settings).filter(([name]) => /^(router|raft)\./.test(name));
    assertEquals([shared, settings["backup.repository"]], [[["router.max_lag", "7MB"]], repository.path]);
    assertEquals((await untilRestorable(cluster)).backups.map(({ parent }) => parent), [null]);
  });
});

Deno.test(
  needing("credentials from the bootstrapping node's environment reach a node without any", "minio"),
  async () => {
    await using repository = await createTestRepository();
    await using s3 = await startS3Server();

    // Every node sources this file at its start, so rewriting it changes the environment of the second node.
    const environment = `${repository.root}/environment`;
    await Deno.writeTextFile(
      environment,
      `export AWS_ACCESS_KEY_ID=${s3.accessKeyId} AWS_SECRET_ACCESS_KEY=${s3.secretAccessKey}`,
    );
    const command = ["sh", "-c", '. "$0" && exec "$@"', environment, Deno.execPath(), ...RUN_PGRAFT];
    const flags = {
      ...repository.flags,
      "backup-repository": `s3://${s3.bucket}/shop`,
      "backup-s3-endpoint": s3.directEndpoint,
      "backup-s3-region": s3.region,
      "backup-test-interval": "0",
    };
    const flagsOf = (id: number) => id === 1 ? flags : {};

    await withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS, flagsOf, command }, async (cluster) => {
      await untilRestorable(cluster);

      await Deno.writeTextFile(environment, "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY");
      const node = await cluster.add(2);
      await cluster.settled();
      await runCtl(cluster, "switchover --yes");
      await onPrimary(cluster, "create table later ()");

      assertEquals((await untilRestorable(cluster)).health?.problems, []);
      await runWithNodeFlags(flagsOfNode(node), "pgraft ctl backup restore --time latest --dry-run");

      const shown = cluster.output() + await runCtl(cluster, "config history --json");
      assertEquals(shown.includes(s3.secretAccessKey), false);
    });
  },
);

Deno.test("a restored cluster encrypts its backups if only the restore command asked for it", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ size: 1, flags: { ...flags, ...repository.encryptedFlags } }, async (cluster) => {
    await untilRestorable(cluster);
  });

  const line = `pgraft restore --to latest --backup-key-file ${repository.keyFile} --backup-encrypt`;
  await withRestoredCluster({ size: 1, flags }, line, async (cluster) => {
    const { backup_key: key } = await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    assertEquals(key?.encrypts, true);
  });
});

async function keepsCredentialsOfNewTarget(cluster: PgCluster): Promise<void> {
  await using former = await startS3Server();
  await using next = await startS3Server();
  const setUp = ({ accessKeyId, secretAccessKey }: S3Server, line: string) =>
    tryCtl(
      cluster,
      `backup setup ${line} --s3-credentials - --yes`,
      `aws_access_key_id = ${accessKeyId}\naws_secret_access_key = ${secretAccessKey}\n`,
    );
  const moveTo = async (s3: S3Server, prefix: string): Promise<void> => {
    const { code, err } = await setUp(
      s3,
      `s3://${s3.bucket}/${prefix} --s3-endpoint ${s3.endpoint} --s3-region ${s3.region}`,
    );
    assertEquals(code, 0, err);
  };

  await runCtl(cluster, "backup setup --interval 0 --test-interval 0");
  await moveTo(former, "former");

  // Start a slow change of the former repository's credentials, and overtake it with a move to the next.
  former.setFault("slow");
  const seen = former.requests.length;
  const overtaken = setUp(former, "");
  await until(
    () => former.requests.slice(seen).some((line) => line.startsWith("PUT") && line.includes("probes")) || null,
    {
      what: "the credentials are tried",
      timeoutMs: BACKUP_WAIT_MS,
    },
  );
  await Promise.all([moveTo(next, "next"), overtaken]);

  // The stored credentials must be those of the next repository.
  const { code, err } = await tryCtl(cluster, `backup setup s3://${next.bucket}/next --dry-run`);
  assertEquals(code, 0, err);
}

testOnCluster("two concurrent changes of the backup settings", { size: 1 }, [
  ["credentials for the former repository do not replace those of the new one", keepsCredentialsOfNewTarget, "minio"],
]);

Deno.test("a joining node inherits the first node's other backup settings after setup has changed the repository", async () => {
  await using repository = await createTestRepository();
  await using next = await createTestRepository();
  const flags = {
    ...repository.flags,
    "backup-encrypt": "true",
    "backup-keep-for": "90d",
    "backup-test-interval": "0",
  };
  const flagsOf = (id: number) => id === 1 ? flags : {};
  await withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS, flagsOf }, async (cluster) => {
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    await runCtl(cluster, `backup setup ${next.path} --yes`);

    /** Adds a node, and returns the backup settings as it sees them. */
    const join = async (id: number): Promise<string> => {
      const { agent } = await cluster.add(id);
      await cluster.settled();
      await untilBackups(
        cluster,
        "the new node has reported",
        ({ health }) => health && !/node\d/.test(JSON.stringify(health)),
      );
      return await runShellOnNode(agent, "pgraft ctl backup settings");
    };

    assertMatch(await join(2), new RegExp(`^repository +${next.path} [^]*^encrypt +true [^]*^keep_for +90d `, "m"));

    // Unsetting restores the default, not the first node's value.
    await runCtl(cluster, "config set --unset backup.keep_for");
    assertMatch(await join(3), /^keep_for +14d /m);
  });
});

Deno.test("backup setup refuses while only another node's file asks for encryption or a longer retention", async () => {
  await using repository = await createTestRepository();
  const own = { "backup-encrypt": "true", "backup-keep-for": "90d" };
  await withPgCluster({ size: 1, flagsOf: (id) => id === 2 ? own : {} }, async (cluster) => {
    await cluster.add(2);
    await cluster.settled();
    const setup = ["ctl", "--api", ctlSocketOf(cluster, 1), "backup", "setup", repository.path];

    assertMatch((await runMain(setup)).err, /node2 has backup.encrypt=true backup.keep_for=90d/);
    await runMain([...setup, "--encrypt", "--keep-for=90d"]);

    const shared = await settingsOf(cluster);
    assertEquals([shared["backup.encrypt"], shared["backup.keep_for"]], ["true", "90d"]);
  });
});

Deno.test("--before-drop finds the last drop of a table, despite a long upload_interval", async () => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, "backup-upload-interval": "40s", "backup-test-interval": "0" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    await untilBackups(cluster, "the first backup has ended", ({ backups }) => backups.length > 0);
    await onPrimary(cluster, "create table t as select 'old'", "drop table t", "select pg_switch_wal()");
    await onPrimary(cluster, "create table t as select 'new'", "drop table t");

    const { rows } = await withPreview(
      cluster.node(1),
      "pgraft ctl backup restore --before-drop t",
      (session) => session.query("table t"),
    );

    assertEquals(rows, [["new"]]);
  });
});
