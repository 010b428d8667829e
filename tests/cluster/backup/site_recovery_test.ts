/**
 * Tests disaster recovery across two sites. Site a (nodes 1 and 2) has the Raft quorum and is lost. Then `recover
 * --site b` makes nodes 3 and 4 take over.
 *
 * When site a comes back, its nodes must be fenced: they reject connections, and report their diverged commits, which
 * site b lacks. `init --replace` lets such a node rejoin. The steps of each test run in order. Each insert is one
 * commit of 100 rows.
 *
 * Rule R48 in docs/internals/rules.md: the node with the newest Raft log recovers a site, and the one with the best
 * data directory becomes its primary. `untilRestorable()` waits until the WAL archive has every commit so far.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { globSync } from "node:fs";
import { dirname, join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { joinTokensIn } from "../../kits/nodes/init_kit.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { getStatus } from "../../kits/nodes/node_kit.ts";
import { RUN_PGRAFT } from "../../kits/nodes/program.ts";
import { localCommandOf, type RecoverOutput } from "../../kits/nodes/recover_kit.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  startWithNodeFlags,
  type TestRepository,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { step } from "../../kits/steps.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { EXIT_FAILURE, killAtOnce, NO_SCHEDULED_VERIFY } from "./support.ts";

const HAS_QUORUM = /still has a quorum/;

const TWO_SITES = {
  // The cluster starts with site a alone.
  size: 2,
  // An automatic ANALYZE would count as a diverged commit.
  parameters: { autovacuum: "off" },
  flagsOf: (id: number) => ({ "node-site": id <= 2 ? "a" : "b" }),
};
const RECOVER = "recover --site b --lost node1,node2";
const INSERT = "insert into kept select generate_series(1, 100)";
const COUNT_ROWS = "select count(*) from kept";
const WAL_SEGMENT_NAME_LENGTH = 24;

interface Sites {
  readonly siteA: readonly PgNode[];
  readonly siteB: readonly PgNode[];
  /** Runs a pgraft command on a node's machine, whether or not the node runs. */
  runOn(node: PgNode, command: string): Promise<RecoverOutput>;
  /** Inserts on site b, and asserts that both its nodes then have that many rows, can lead, and were not cloned. */
  assertSiteBWorks(expected: { rowsAfterInsert: number }): Promise<void>;
}

Deno.test("site recovery when one node has the most WAL and another the newest Raft log", async (t) => {
  await withPgCluster(TWO_SITES, async (cluster) => {
    const { siteA, siteB, runOn, assertSiteBWorks } = await addSiteB(cluster);
    const mostWal = cluster.node(3);
    const newestLog = cluster.node(4);

    await step(t, "recover refuses while site a is running", async () => {
      assertRefusal(await runOn(mostWal, RECOVER), HAS_QUORUM);
    });

    await loseSiteAUnevenly(cluster, { siteA, mostWal, newestLog });

    await step(t, "recover refuses while a node of site b is down", async () => {
      await until(async () => assertRefusal(await runOn(newestLog, RECOVER), /No response from node3/), {
        what: "a refusal",
      });
    });

    await start([mostWal]);

    await step(t, "recover refuses on a node without the newest Raft log", async () => {
      assertRefusal(await runOn(mostWal, RECOVER), /Run the command on node4/);
    });

    await step(t, "recover promotes the node with the most WAL", async () => {
      const { code, text } = await runOn(newestLog, RECOVER);

      assertEquals(code, 0, text);
      assertMatch(text, /node3 will become the primary/);
      // The first insert, the one that only node 3 has received, and a new one.
      await assertSiteBWorks({ rowsAfterInsert: 300 });
    });

    await step(t, "the promoted node gets the newest Raft entry", async () => {
      assertEquals(okValue(await mostWal.agent.client.get("late"))?.value, "1");
    });

    await step(t, "site a accepts writes until it meets a recovered node", async () => {
      await killAtOnce(siteB);
      await start(siteA);

      // These are the two diverged commits. The failover between them puts site a on a timeline that site b lacks.
      await onPrimary(cluster, INSERT);
      await crashPrimaryAndFailOver(cluster);
      await onPrimary(cluster, INSERT);
    });

    await step(t, "site a is fenced once it meets site b", async () => {
      await start(siteB);

      await assertFenced(siteA, { divergedCommits: 2 });
    });

    // Its 300 rows and a new insert, but not the 200 rows of site a.
    await step(t, "site b continues without the diverged commits", () => assertSiteBWorks({ rowsAfterInsert: 400 }));

    await step(t, "--rewind rejoins a node from an unknown timeline that is higher than the cluster's", async () => {
      await assertRewinds(cluster, cluster.node(1), { rows: 400 });
    });

    await step(t, "--rewind clones a node that has lost its WAL, and keeps its old data directory", async () => {
      const node = cluster.node(2);
      const walDir = join(node.dataDir, "pg_wal");
      for (const name of await listNames(walDir)) await Deno.remove(join(walDir, name), { recursive: true });

      const output = await replaceNode(cluster, node, { flags: ["--rewind"], rows: 400 });

      assertMatch(output, /instead of rewound[^]*previous data directory was moved/);
    });
  });
});

Deno.test("site recovery after site a has run on without site b", async (t) => {
  await using repository = await createTestRepository();
  // The site here is for the witness. The database nodes override it.
  const flags = { ...repository.flags, ...NO_SCHEDULED_VERIFY, "node-site": "a" };
  await withPgCluster({ ...TWO_SITES, flags }, async (cluster) => {
    const { siteA, siteB, runOn, assertSiteBWorks } = await addSiteB(cluster);
    await untilRestorable(cluster);
    await killAtOnce(siteB);
    await advanceSiteAAlone(cluster, siteA);

    // Site b misses four inserts. The first reaches the archive, and the other three do not.
    await onPrimary(cluster, INSERT);
    await untilRestorable(cluster);
    await repository.setBlocked(true);
    for (let insert = 0; insert < 3; insert++) await onPrimary(cluster, INSERT);
    await killAtOnce(siteA);
    await repository.setBlocked(false);
    await start(siteB);

    await t.step("recover --skip-archive refuses while the archive grows", async () => {
      // Only a node with the newest Raft log gets as far as the archive, and either may be that node.
      const outputs: string[] = [];
      for (const node of siteB) outputs.push(await recoverWhileArchiveGrows(node, repository));

      assert(outputs.some((output) => ARCHIVE.stillGrowing.test(output)), outputs.join("\n"));
    });

    const recoveryOutput = await step(t, "of two concurrent recover commands, exactly one succeeds", async () => {
      const results = await Promise.all(siteB.map((node) => runOn(node, `${RECOVER} --skip-archive`)));

      const output = results.map(({ text }) => text).join("\n");
      assertEquals(results.map(({ code }) => code).sort(), [0, EXIT_FAILURE], output);
      return output;
    });

    await t.step("recover warns of the skipped commits and of the old site", () => {
      assertMatch(recoveryOutput, ARCHIVE.commitsSkipped);
      assertMatch(recoveryOutput, /keeps accepting writes unless it is powered off/);
    });

    // The first insert and a new one. With --skip-archive, even the archived insert is left out.
    await step(t, "site b continues without the missed inserts", () => assertSiteBWorks({ rowsAfterInsert: 200 }));

    await t.step("a repeated recover refuses on both nodes", async () => {
      for (const node of siteB) assertRefusal(await runOn(node, RECOVER), HAS_QUORUM);
    });

    await t.step("site b archives without missing WAL", async () => {
      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    });

    await killAtOnce(siteB);

    await t.step("recover refuses on site a, because it finds the archive of site b", async () => {
      assertRefusal(await runOn(cluster.node(1), "recover --lost 2,3,4"), /has continued in archive/);
    });

    await t.step("site a is fenced once it meets site b, which keeps its own rows", async () => {
      await start(siteA);
      await start(siteB);

      // These are the four inserts that site b has missed.
      await assertFenced(siteA, { divergedCommits: 4 });
      await untilRows(siteB, 200);
    });

    await t.step("init --replace keeps the old data directory of the node that it rejoins", async () => {
      const output = await replaceNode(cluster, cluster.node(2), { rows: 200 });

      const movedTo = /data directory was moved to (\S+)/.exec(output)?.[1];
      assert((await Deno.stat(`${movedTo}/pg_wal`)).isDirectory);
    });

    await t.step("init --replace --rewind keeps the diverged WAL of the node that it rejoins", async () => {
      await assertRewinds(cluster, cluster.node(1), { rows: 200 });
    });
  });
});

async function untilRows(nodes: readonly PgNode[], rows: number): Promise<void> {
  for (const node of nodes) {
    await until(async () => assertEquals((await node.query(COUNT_ROWS)).rows, [[`${rows}`]]), {
      what: `node ${node.id} has ${rows} rows`,
      timeoutMs: BACKUP_WAIT_MS,
    });
  }
}

/** Inserts the first 100 rows, and adds the two nodes of site b. */
async function addSiteB(cluster: PgCluster): Promise<Sites> {
  const siteA = [...cluster.nodes];
  await onPrimary(cluster, "create table kept (n int)", INSERT);
  const siteB = [await cluster.add(3), await cluster.add(4)];
  await untilRows(siteB, 100);
  const localCommands = await Promise.all(cluster.nodes.map(({ agent }) => localCommandOf(agent)));
  // A clone would create new files.
  const readInodes = (): unknown[] => siteB.map(({ dataDir }) => Deno.statSync(`${dataDir}/PG_VERSION`).ino);
  const originalInodes = readInodes();
  return {
    siteA,
    siteB,
    runOn: ({ id }, command) => present(localCommands[id - 1], "a node")(command),
    async assertSiteBWorks({ rowsAfterInsert }): Promise<void> {
      await onPrimary(cluster, INSERT);
      await untilRows(siteB, rowsAfterInsert);
      assertEquals(readInodes(), originalInodes);
      for (const { agent } of siteB) await cluster.transferLeadership(agent);
    },
  };
}

async function start(nodes: readonly PgNode[]): Promise<void> {
  for (const node of nodes) node.restart();
  for (const { agent } of nodes) await until(async () => (await getStatus(agent)).raft, { what: "the node runs" });
}

async function crashPrimaryAndFailOver(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.untilWritable();
  primary.killPostmaster();
  await cluster.untilWritable(epoch);
}

/** Waits until each node reports its diverged commits, and asserts that it rejects queries. */
async function assertFenced(nodes: readonly PgNode[], { divergedCommits }: { divergedCommits: number }): Promise<void> {
  const report = new RegExp(`has\\s+${divergedCommits}\\s+commits`);
  for (const node of nodes) {
    const status = ["ctl", "--api", `${node.agent.directory}/api.sock`, "status"];
    await until(async () => assertMatch((await runMain(status)).out, report), {
      what: "the status counts the diverged commits",
    });
    await assertRejects(() => node.query(COUNT_ROWS));
  }
}

/** Asserts that a command has failed, and has given that reason. */
function assertRefusal({ code, text }: RecoverOutput, reason: RegExp): void {
  assertEquals(code, EXIT_FAILURE, text);
  assertMatch(text, reason);
}

/** Returns the ports and paths in a configuration file as flags: `listen` in `[api]` becomes `--api-listen`. */
async function portAndPathFlags(configFile: string): Promise<string[]> {
  const settingLine = /^(listen|data_dir|os_user|bin_dir|public_socket|read_write|read_only) = (.*)/;
  const flags: string[] = [];
  let section = "";
  for (const line of (await Deno.readTextFile(configFile)).split("\n")) {
    section = /^\[(.*)\]/.exec(line)?.[1] ?? section;
    const [, key, value] = settingLine.exec(line) ?? [];
    if (key) flags.push(`--${section}-${key.replace("_", "-")}=${value}`);
  }
  return flags;
}

/** Rejoins a node of site a with `init --replace`. Returns the command's output once the node has `rows` rows. */
async function replaceNode(
  cluster: PgCluster,
  node: PgNode,
  { flags = [], rows }: { flags?: string[]; rows: number },
): Promise<string> {
  await node.kill();
  const tokenResponse = await cluster.node(3).agent.client.request("POST", "/v1/join-tokens", {});
  const [token = ""] = joinTokensIn(JSON.stringify(tokenResponse));
  const directory = dirname(node.agent.directory);
  const configFile = join(directory, "pgraft.conf");

  const init = `init --yes --address 127.0.0.1 --join ${token} --replace node${node.id}`.split(" ");
  const args = [...RUN_PGRAFT, ...init, ...flags, "--dir", directory, ...await portAndPathFlags(configFile)];
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), { args }).output();
  const output = await new Blob([stdout, stderr]).text();
  assert(success, output);
  assertMatch(await Deno.readTextFile(configFile), /^site = a$/m);

  node.restart();
  await untilRows([node], rows);
  return output;
}

/** Rejoins a node with `init --replace --rewind`, and asserts that it saved its WAL and was not cloned. */
async function assertRewinds(cluster: PgCluster, node: PgNode, { rows }: { rows: number }): Promise<void> {
  const { ino: originalInode } = await Deno.stat(node.dataDir);

  const output = await replaceNode(cluster, node, { flags: ["--rewind"], rows });
  const savedFiles = await listNames(/WAL was copied to (\S+)/.exec(output)?.[1] ?? "");
  assert(savedFiles.some((name) => name.length === WAL_SEGMENT_NAME_LENGTH), output);

  // A restart inspects the data directory again, and must accept it too.
  await node.kill();
  node.restart();
  await untilRows([node], rows);
  assertEquals((await Deno.stat(node.dataDir)).ino, originalInode, "It was cloned");
}

/** Loses site a so that only `mostWal` has the second insert, and only `newestLog` has the Raft entry for `late`. */
async function loseSiteAUnevenly(
  cluster: PgCluster,
  { siteA, mostWal, newestLog }: { siteA: readonly PgNode[]; mostWal: PgNode; newestLog: PgNode },
): Promise<void> {
  await newestLog.kill();
  await onPrimary(cluster, INSERT);
  await untilRows([mostWal], 200);
  await mostWal.kill();

  // With failovers paused and its postmasters frozen, site a keeps its Raft log going but sends no more WAL.
  okValue(await cluster.node(1).agent.client.request("POST", "/v1/pause", {}));
  for (const { dataDir } of siteA) Deno.kill(parseInt(await Deno.readTextFile(`${dataDir}/postmaster.pid`)), "SIGSTOP");
  await start([newestLog]);
  await until(async () => okValue(await newestLog.agent.client.put("late", "1")), { what: "node 4 has the entry" });
  await killAtOnce(siteA);
}

/** Takes site a through Raft terms, log entries, membership changes and a timeline that site b does not see. */
async function advanceSiteAAlone(cluster: PgCluster, siteA: readonly PgNode[]): Promise<void> {
  for (const { agent } of siteA) await cluster.transferLeadership(agent);
  const { primary, epoch } = await cluster.untilWritable();
  // The number of entries is arbitrary.
  for (let entry = 0; entry < 200; entry++) okValue(await primary.agent.client.put("unseen", `${entry}`));

  // A database node would add commits, for its replication role.
  const witness = await cluster.cluster.join(5);
  await until(async () => okValue(await primary.agent.client.request("DELETE", "/v1/nodes/5")), {
    what: "the witness has joined and is removed",
  });
  await witness.kill();

  primary.killPostmaster();
  await cluster.untilWritable(epoch);
}

/** Makes the archive seem to grow: its newest WAL object appears while `recover` watches. Returns "CODE: OUTPUT". */
async function recoverWhileArchiveGrows(node: PgNode, { path }: TestRepository): Promise<string> {
  const newestWal = present(globSync(`${path}/*/wal/*/*-*-*-*`).sort().at(-1), "a WAL object");
  const hidden = join(path, "hidden");
  await Deno.rename(newestWal, hidden);
  await using recovery = startWithNodeFlags(flagsOfNode(node), `pgraft ${RECOVER} --skip-archive`);
  await until(() => recovery.status() ?? /Watching the WAL archive/.exec(recovery.output()), {
    what: "it reads the archive",
  });
  await Deno.rename(hidden, newestWal);
  const { code } = await until(() => recovery.status(), { what: "recover exits", timeoutMs: BACKUP_WAIT_MS });
  return `${code}: ${recovery.output()}`;
}
