import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists, present } from "../../../base/mod.ts";
import { giveToNodes, runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  makeTestTarget,
  onPrimary,
  runBackupCtl,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { bothStandbys, valueOn, writeWal } from "../../kits/postgres/hardship_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask, LONG_TIMEOUT_FLAGS, post, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { findProgram, runTool } from "../../kits/programs.ts";
import { type S3Server, startS3Server } from "../../kits/s3/mod.ts";

const WAIT = { timeoutMs: BACKUP_WAIT_MS };

/** Makes a full backup, and returns its ID and the paths of its parts. */
async function backUp(cluster: PgCluster, s3: S3Server): Promise<{ id: string; parts: string[] }> {
  await untilRestorable(cluster);
  await runBackupCtl(cluster, "create --full");
  const { id } = present((await untilBackups(cluster, "the list is there", () => true)).backups.at(-1), "a backup");
  const part = new RegExp(String.raw`^PUT /(\S+/base/${id}/\d+) `);
  return { id, parts: s3.requests.flatMap((line) => part.exec(line)?.[1] ?? []).toSorted() };
}

/** Returns what a node logs while it is rebuilt. */
async function rebuild(cluster: PgCluster, node: PgNode): Promise<string> {
  const { length } = node.agent.process().output();
  await completeMemberTask(cluster, node, "reinit");
  await cluster.settled();
  return node.agent.process().output().slice(length);
}

function runClient({ agent, port }: PgNode, program: string, ...args: string[]): Promise<string> {
  const login = ["-h", join(agent.directory, "run"), "-p", String(port), "-U", "postgres"];
  return runAsNodeUser(findProgram(program), ...login, ...args);
}

async function untilReplayed(cluster: PgCluster, copy: PgNode): Promise<void> {
  const lsn = await onPrimary(cluster, "select pg_current_wal_lsn()");
  await until(async () => await valueOn(copy, `select pg_last_wal_replay_lsn() >= '${lsn}'`) === "t" || null, {
    what: "the copy has replayed all",
    ...WAIT,
  });
}

async function assertSameAsPrimary(cluster: PgCluster, copy: PgNode): Promise<void> {
  const { primary } = await cluster.settled(BACKUP_WAIT_MS);
  await untilReplayed(cluster, copy);
  const digests = [primary, copy].map(async (node) => {
    const file = join(node.agent.directory, "dump");
    await runClient(node, "pg_dump", "-f", file, "postgres");
    // Newer versions put a random key into each dump.
    return await runTool(["sh", "-c", `grep -v 'restrict ' ${file} | sha256sum`]);
  });
  assertEquals(await digests[0], await digests[1]);
  await runClient(copy, "pg_amcheck", "--heapallindexed", "postgres");
}

async function resumes(cluster: PgCluster, s3: S3Server): Promise<void> {
  await onPrimary(
    cluster,
    "create extension amcheck",
    "create table wide (id int primary key, filler text)",
    "insert into wide select id, repeat(md5(id::text), 10) from generate_series(1, 200000) as id",
  );
  const { id, parts } = await backUp(cluster, s3);
  await runCtl(cluster, "switchover --yes");
  const { primary } = await cluster.settled();
  await onPrimary(cluster, "update wide set filler = 'after the switchover' where id % 50 = 0");
  const firstSegment = "select min(substr(name, 9)) from pg_ls_waldir() where length(name) = 24";
  const segment = await valueOn(primary, "select substr(pg_walfile_name(pg_current_wal_lsn()), 9)");
  // With more than 256 MB since the backup, a member would be copied.
  let writes = 8;
  await until(async () => {
    if (writes-- > 0) await writeWal(primary, 16);
    for (const node of cluster.nodes) await node.query("checkpoint");
    const firsts = await Promise.all(cluster.nodes.map((node) => valueOn(node, firstSegment)));
    return firsts.every((first) => first > segment) || null;
  }, { what: "all members have removed the backup's WAL", ...WAIT });

  s3.withhold(present(parts.at(-1), "a part"));
  const [copy] = await bothStandbys(cluster);
  await post(copy, `/v1/nodes/${copy.id}/reinit`, {});
  const shown = await until(async () => {
    const progress = (await cluster.view()).members.find((one) => one.id === copy.id)?.copy;
    return progress && progress.done_bytes > progress.total_bytes / 4 ? progress : null;
  }, { what: "status shows a part of the clone", ...WAIT });
  assertEquals(shown.source, `backup ${id}`);
  assertMatch(await runCtl(cluster, "status"), /cloning \d+ % from backup/);
  await copy.agent.terminate();
  const fetched = parseInt(await Deno.readTextFile(join(`${copy.dataDir}.pgraft-new`, "pgraft_unpacked")));
  assert(fetched > 0);
  s3.withhold(null);
  const since = s3.requests.length;
  const { epoch } = await cluster.opened();
  await primary.kill();
  copy.restart();
  primary.restart();
  await cluster.opened(epoch, BACKUP_WAIT_MS);
  await until(() => copy.agent.process().output().includes("Cloned from") || null, { what: "it is cloned", ...WAIT });
  await onPrimary(cluster, "update wide set filler = 'after the failover' where id % 70 = 0");
  await assertSameAsPrimary(cluster, copy);
  const said = copy.agent.process().output();
  assertMatch(said, new RegExp(`fetched already[^]*Cloned from backup ${id}[^]*taking it from the archive`));
  assertNotMatch(said, /Cloning from node/);
  const isFetchedAgain = (part: string): boolean => s3.requests.slice(since).some((line) => line.includes(part));
  assertEquals(parts.filter(isFetchedAgain), parts.slice(fetched));

  await runCtl(cluster, `switchover ${copy.id} --yes`);
  assertEquals((await cluster.settled()).primary.id, copy.id);
}

async function joins(cluster: PgCluster): Promise<void> {
  await untilRestorable(cluster);
  await runBackupCtl(cluster, "create --full");
  const { primary } = await cluster.settled();
  const readLog = (): Promise<string> => Deno.readTextFile(join(primary.agent.directory, "run", "server.log"));
  const { length } = await readLog();

  const added = await cluster.add(4);
  await untilReplayed(cluster, added);

  const commands = [...(await readLog()).slice(length).matchAll(/received replication command: (\w+)(.*)/g)];
  const starts = commands.flatMap(([, name, rest = ""]) =>
    name === "START_REPLICATION" ? /\w+\/\w+/.exec(rest) ?? [] : []
  );
  assertEquals(commands.filter(([, name]) => name === "BASE_BACKUP"), []);
  assert(starts.length > 0);
  const walBytes = await onPrimary(cluster, `select pg_current_wal_lsn() - '${starts[0]}'`);
  const dataBytes = await onPrimary(cluster, "select sum(pg_database_size(oid)) from pg_database");
  // deno-lint-ignore no-console
  console.log(`The clone of ${dataBytes} bytes has read ${walBytes} bytes of WAL from the primary`);
  await assertSameAsPrimary(cluster, added);
  assertMatch(added.agent.output(), /Cloned from backup/);
  await cluster.remove(added);
}

async function skipsDamaged(cluster: PgCluster, s3: S3Server): Promise<void> {
  const older = await backUp(cluster, s3);
  const { id, parts } = await backUp(cluster, s3);
  await s3.request("DELETE", present(parts.at(-1), "a part"));
  const [copy] = await bothStandbys(cluster);
  assertMatch(await rebuild(cluster, copy), new RegExp(`no source.*${id}.*lacks[^]*Cloned from backup ${older.id}`));
  await assertSameAsPrimary(cluster, copy);
}

async function takesStandby(cluster: PgCluster, s3: S3Server): Promise<void> {
  const [copy, source] = await bothStandbys(cluster);
  s3.setFault("away");
  assertMatch(await rebuild(cluster, copy), new RegExp(`target fails or is slower[^]*Cloned from node ?${source.id}`));
  s3.setFault("none");
  assert(!await pathExists(`${copy.dataDir}.pgraft-new`));
}

async function skipsLongReplay(cluster: PgCluster): Promise<void> {
  const [copy, source] = await bothStandbys(cluster);
  for (let segments = 0; segments < 20; segments++) {
    await onPrimary(cluster, "select pg_logical_emit_message(false, '', ''), pg_switch_wal()");
  }
  assertMatch(await rebuild(cluster, copy), new RegExp(`quicker than the replay[^]*Cloned from node ?${source.id}`));
}

async function skipsOlderThanTablespace(cluster: PgCluster): Promise<void> {
  const [copy, other] = await bothStandbys(cluster);
  await onPrimary(cluster, "set allow_in_place_tablespaces = on", "create tablespace inside location ''");
  assertMatch(await rebuild(cluster, copy), new RegExp(`older than the tablespace[^]*Cloned from node ?${other.id}`));
}

Deno.test("R29: a clone comes from the backup", async (t) => {
  await using target = await makeTestTarget();
  await using s3 = await startS3Server();
  const credentials = join(target.root, "credentials");
  const text = `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${s3.secretAccessKey}\n`;
  await Deno.writeTextFile(credentials, text, { mode: 0o600 });
  await giveToNodes(credentials);
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    ...target.flags,
    "backup-test-interval": "0",
    "backup-target": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": credentials,
  };
  const parameters = { wal_keep_size: "0", allow_in_place_tablespaces: "on", log_replication_commands: "on" };
  await withPgCluster({ flags, parameters }, async (cluster) => {
    await runSteps(t, cluster, [
      ["after a switchover, and goes on after a restart and a failover", (cluster) => resumes(cluster, s3)],
      ["on a node that joins, and the primary sends it only WAL", joins],
      ["before a damaged one", (cluster) => skipsDamaged(cluster, s3)],
      ["or from a standby if a tablespace is newer than the backup", skipsOlderThanTablespace],
      ["or if the target fails", (cluster) => takesStandby(cluster, s3)],
      ["or if the WAL since the backup is larger than the database", skipsLongReplay],
    ]);
  });
});

Deno.test("R29: a copy from the backup that can't replay the WAL since then gives way to a member's", async () => {
  await using target = await makeTestTarget();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...target.flags, "backup-test-interval": "0" };
  await withPgCluster({ flags }, async (cluster) => {
    await untilRestorable(cluster);
    const location = join(target.root, "tablespace");
    await Deno.mkdir(location);
    await giveToNodes(location);
    // The copy streams, and answers after each start, before its replay gets to the tablespace.
    await onPrimary(cluster, "create table filler as select generate_series(1, 1500000)");
    for (const statement of [`create tablespace gone location '${location}'`, "drop tablespace gone"]) {
      await onPrimary(cluster, statement);
      for (const standby of await bothStandbys(cluster)) await untilReplayed(cluster, standby);
    }
    await Deno.remove(location, { recursive: true });
    const [copy] = await bothStandbys(cluster);
    const { length } = copy.agent.process().output();
    const said = (): string => copy.agent.process().output().slice(length);

    await post(copy, `/v1/nodes/${copy.id}/reinit`, {});

    await until(() => /Cloned from backup[^]*Cloned from node/.exec(said()), {
      what: "a member's copy has replaced the backup's",
      vain: () => said().split("Starting PostgreSQL").length > 12 ? new Error("It is started again and again") : null,
      ...WAIT,
    });
    await cluster.settled(BACKUP_WAIT_MS);
    await untilReplayed(cluster, copy);
  });
});
