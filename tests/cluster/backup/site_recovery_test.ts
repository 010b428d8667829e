/**
 * Tests disaster recovery across two sites. Site a (nodes 1 and 2) runs the cluster and is lost; `recover --site b`
 * then makes nodes 3 and 4 take over. Each INSERT adds 100 rows.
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
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";

const HAS_QUORUM = /still has a quorum/;

// An automatic ANALYZE is a commit too.
const LAYOUT = {
  size: 2,
  parameters: { autovacuum: "off" },
  flagsOf: (id: number) => ({ "node-site": id <= 2 ? "a" : "b" }),
};
const RECOVER_COMMAND = "recover --site b --lost node1,node2";
const INSERT = "insert into kept select generate_series(1, 100)";
const COUNT = "select count(*) from kept";

interface Sites {
  readonly a: readonly PgNode[];
  readonly b: readonly PgNode[];
  /** Runs a local pgraft command on a node. */
  run(id: number, line: string, input?: string): Promise<RecoverOutput>;
  /** Asserts that site b accepts writes on top of `rows` rows, and that both nodes can lead and were not cloned. */
  assertRecovered(rows: number): Promise<void>;
}

async function untilRows(nodes: readonly PgNode[], rows: number): Promise<void> {
  for (const node of nodes) {
    await until(async () => assertEquals((await node.query(COUNT)).rows, [[`${rows}`]]) ?? true, {
      what: `node ${node.id} has ${rows} rows`,
      timeoutMs: BACKUP_WAIT_MS,
    });
  }
}

/** Inserts the first 100 rows, and adds the two nodes of site b. */
async function addSite(cluster: PgCluster): Promise<Sites> {
  const a = [...cluster.nodes];
  await onPrimary(cluster, "create table kept (n int)", INSERT);
  const b = [await cluster.add(3), await cluster.add(4)];
  await untilRows(b, 100);
  const commands = await Promise.all(cluster.nodes.map(({ agent }) => localCommandOf(agent)));
  const inodes = (): unknown[] => b.map(({ dataDir }) => Deno.statSync(`${dataDir}/PG_VERSION`).ino);
  const before = inodes();
  return {
    a,
    b,
    run: (id, line, input) => present(commands[id - 1], "a node")(line, input),
    async assertRecovered(rows): Promise<void> {
      await onPrimary(cluster, INSERT);
      await untilRows(b, rows + 100);
      assertEquals(inodes(), before);
      for (const { agent } of b) await cluster.transferLeadership(agent);
    },
  };
}

/** Kills the nodes at the same instant, so that none reacts to the loss of another. */
async function lose(nodes: readonly PgNode[]): Promise<void> {
  for (const { agent } of nodes) agent.freeze();
  await Promise.all(nodes.map((node) => node.kill()));
}

async function start(nodes: readonly PgNode[]): Promise<void> {
  for (const node of nodes) node.restart();
  for (const { agent } of nodes) await until(async () => (await getStatus(agent)).raft, { what: "the node runs" });
}

/** Waits until a node of the old site reports this many diverged commits, and asserts that it rejects queries. */
async function untilFencedWithCommits(node: PgNode, commits: string): Promise<void> {
  const status = ["ctl", "--api", `${node.agent.directory}/api.sock`, "status"];
  const expected = new RegExp(`has\\s+${commits}\\s+commits`);
  await until(async () => assertMatch((await runMain(status)).out, expected) ?? true, {
    what: "the status counts the diverged commits",
  });
  await assertRejects(() => node.query(COUNT));
}

function assertOutput({ code, text }: RecoverOutput, expected: number, pattern: RegExp): void {
  assertEquals(code, expected, text);
  assertMatch(text, pattern);
}

Deno.test("site recovery promotes the node with the most WAL, although another has the newest Raft log (R48)", () =>
  withPgCluster(LAYOUT, async (cluster) => {
    const { a, b, run, assertRecovered } = await addSite(cluster);
    const [mostWal, newestLog] = [cluster.node(3), cluster.node(4)];
    assertOutput(await run(3, RECOVER_COMMAND), 1, HAS_QUORUM);

    // Only node 3 receives the next rows.
    await newestLog.kill();
    await onPrimary(cluster, INSERT);
    await untilRows([mostWal], 200);
    await mostWal.kill();

    // Only node 4 receives the next Raft entry, because site a keeps its log going but sends no more WAL.
    const { agent } = cluster.node(1);
    okValue(await agent.client.request("POST", "/v1/pause", {}));
    for (const node of a) Deno.kill(parseInt(await Deno.readTextFile(`${node.dataDir}/postmaster.pid`)), "SIGSTOP");
    await start([newestLog]);
    await until(async () => okValue(await newestLog.agent.client.put("late", "1")), { what: "node 4 has the entry" });
    await lose(a);

    // Recovery needs both nodes, and must run where the newest log is.
    await until(async () => assertOutput(await run(4, RECOVER_COMMAND), 1, /No response from node3/) ?? true, {
      what: "a refusal",
    });
    await start([mostWal]);
    assertOutput(await run(3, RECOVER_COMMAND), 1, /Run the command on node4/);
    assertOutput(await run(4, RECOVER_COMMAND), 0, /node3 will become the primary/);
    await assertRecovered(200);

    assertEquals(okValue(await mostWal.agent.client.get("late"))?.value, "1");

    // The old site keeps accepting writes until its first contact with a recovered node.
    await lose(b);
    await start(a);
    await onPrimary(cluster, INSERT);
    const reopened = await cluster.untilWritable();
    reopened.primary.killPostmaster();
    await cluster.untilWritable(reopened.epoch);
    await onPrimary(cluster, INSERT);

    await start(b);
    for (const node of a) await untilFencedWithCommits(node, "2");
    await assertRecovered(300);

    // The old site is on a timeline that the cluster does not know, and that is higher than the cluster's.
    await assertRewinds(cluster, 1, 400);

    // Without its WAL, node 2 cannot be rewound, and its data directory is all that is left of those commits.
    const wal = join(cluster.node(2).dataDir, "pg_wal");
    for (const name of await listNames(wal)) await Deno.remove(join(wal, name), { recursive: true });
    assertMatch(await replace(cluster, 2, "--rewind", 400), /instead of rewound[^]*previous data directory was moved/);
  }));

Deno.test("a partitioned site recovers only once, and the old site stays fenced (R48)", async (t) => {
  await using target = await createTestRepository();
  // Database nodes override this site.
  const flags = { ...target.flags, "backup-test-interval": "0", "node-site": "a" };
  await withPgCluster({ ...LAYOUT, flags }, async (cluster) => {
    const { a, b, run, assertRecovered } = await addSite(cluster);
    await untilRestorable(cluster);

    await lose(b);
    // Site b sees none of these terms, entries, configurations and timelines.
    for (const { agent } of a) await cluster.transferLeadership(agent);
    const { primary, epoch } = await cluster.untilWritable();
    for (let n = 0; n < 200; n++) okValue(await primary.agent.client.put("unseen", `${n}`));

    // A database node would add commits, for its replication role.
    const witness = await cluster.cluster.join(5);
    await until(async () => okValue(await primary.agent.client.request("DELETE", "/v1/nodes/5")), {
      what: "the witness has joined and is removed",
    });
    await witness.kill();
    primary.killPostmaster();
    await cluster.untilWritable(epoch);

    // One insert reaches the archive, and three more do not. Site b has none of the four.
    await onPrimary(cluster, INSERT);
    await untilRestorable(cluster);
    await target.setBlocked(true);
    for (let n = 0; n < 3; n++) await onPrimary(cluster, INSERT);
    await lose(a);
    await target.setBlocked(false);
    await start(b);

    await t.step("--skip-archive is refused while the archive grows", async () => {
      const outputs: string[] = [];
      // Only a node with the newest log gets as far as the archive.
      for (const node of b) outputs.push(await recoverWhileArchiving(node, target.path));
      assert(outputs.some((output) => ARCHIVE.stillGrowing.test(output)), outputs.join("\n"));
    });

    await t.step("of two concurrent recover commands, exactly one succeeds", async () => {
      const outputs = await Promise.all(b.map(({ id }) => run(id, `${RECOVER_COMMAND} --skip-archive`)));
      const text = outputs.map((output) => output.text).join("\n");
      assertEquals(outputs.map(({ code }) => code).sort(), [0, 1], text);
      assertMatch(text, ARCHIVE.commitsSkipped);
      assertMatch(text, /keeps accepting writes unless it is powered off/);
      await assertRecovered(100);
      for (const { id } of b) assertOutput(await run(id, RECOVER_COMMAND), 1, HAS_QUORUM);
      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    });

    await t.step("the old site cannot be recovered too, and rejects connections after its first contact", async () => {
      await lose(b);
      assertOutput(await run(1, "recover --lost 2,3,4"), 1, /has continued in archive/);
      await start(a);
      await start(b);
      for (const node of a) await untilFencedWithCommits(node, "4");
      await untilRows(b, 200);
    });

    await t.step("init --replace rejoins a node, and keeps its old data directory", async () => {
      const text = await replace(cluster, 2, "", 200);
      const movedTo = /data directory was moved to (\S+)/.exec(text)?.[1];
      assert((await Deno.stat(`${movedTo}/pg_wal`)).isDirectory);
    });

    await t.step(
      "init --replace --rewind rejoins a node, and keeps its diverged WAL",
      () => assertRewinds(cluster, 1, 200),
    );
  });
});

/** Hides the newest WAL object until `recover` is watching the archive. Returns the exit code and the output. */
async function recoverWhileArchiving(node: PgNode, repository: string): Promise<string> {
  const newest = present(globSync(`${repository}/*/wal/*/*-*-*-*`).sort().at(-1), "a WAL object");
  const hidden = join(repository, "hidden");
  await Deno.rename(newest, hidden);
  await using recovery = startWithNodeFlags(flagsOfNode(node), `pgraft ${RECOVER_COMMAND} --skip-archive`);
  await until(() => recovery.status() ?? /Watching the WAL archive/.exec(recovery.output()), {
    what: "it reads the archive",
  });
  await Deno.rename(hidden, newest);
  const { code } = await until(() => recovery.status(), { what: "recover exits", timeoutMs: BACKUP_WAIT_MS });
  return `${code}: ${recovery.output()}`;
}

/** Replaces a node with `init --replace`. Returns the command's output once the node has `rows` rows. */
async function replace(cluster: PgCluster, id: number, flag: string, rows: number): Promise<string> {
  const node = cluster.node(id);
  await node.kill();
  const [token = ""] = joinTokensIn(
    JSON.stringify(await cluster.node(3).agent.client.request("POST", "/v1/join-tokens", {})),
  );

  // Pass the node's current ports and paths to init, as flags.
  const file = join(dirname(node.agent.directory), "pgraft.conf");
  let section = "";
  const flags = (await Deno.readTextFile(file)).split("\n").flatMap((line) => {
    section = /^\[(.*)\]/.exec(line)?.[1] ?? section;
    const [, key, value] = /^(listen|data_dir|os_user|bin_dir|public_socket|read_write|read_only) = (.*)/.exec(line) ??
      [];
    return key ? [`--${section}-${key.replace("_", "-")}=${value}`] : [];
  });

  const args = `init --yes --address 127.0.0.1 --join ${token} --replace node${id} ${flag} --dir`.split(/ +/);
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: [...RUN_PGRAFT, ...args, dirname(file), ...flags],
  }).output();
  const text = await new Blob([stdout, stderr]).text();
  assert(success, text);
  assertMatch(await Deno.readTextFile(file), /^site = a$/m);

  node.restart();
  await untilRows([node], rows);
  return text;
}

/** Replaces a node with `--rewind`, and asserts that it saved its WAL and was not cloned. */
async function assertRewinds(cluster: PgCluster, id: number, rows: number): Promise<void> {
  const { dataDir } = cluster.node(id);
  const { ino } = await Deno.stat(dataDir);
  const aside = /WAL was copied to (\S+)/.exec(await replace(cluster, id, "--rewind", rows))?.[1] ?? "";
  const segmentNameLength = 24;
  assert((await listNames(aside)).some((name) => name.length === segmentNameLength));

  // A restart inspects the data directory again, and must accept it too.
  await cluster.node(id).kill();
  cluster.node(id).restart();
  await untilRows([cluster.node(id)], rows);
  assertEquals((await Deno.stat(dataDir)).ino, ino, "It was cloned");
}
