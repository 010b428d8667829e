import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
import { handOutSecret, localCommandOf, secretOf } from "../../kits/nodes/recover_kit.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type ClusterStep,
  completeMemberTask,
  type PgTestScenario,
  post,
  stepsUnderLoad,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";
import { RECOVER } from "../../wording/patterns/recover.ts";

/** Reads a node's replication role and password, as anyone with access to its machine could. */
async function passwordOf({ agent }: PgNode): Promise<{ user: string; password: string }> {
  const text = await Deno.readTextFile(join(agent.directory, "run/passfile"));
  // The format is host:port:database:user:password.
  const [user = "", password = ""] = text.trim().split(":").slice(3);
  return { user, password };
}

/** Reads a file from a server, as pg_rewind does. Returns "t" on success, or the error. */
async function tryReadFile({ port }: PgNode, login: { user: string; password: string }): Promise<string> {
  try {
    using session = await connectPostgres({ address: { host: "127.0.0.1", port, ...login } });
    const { rows } = await session.query("select length(pg_read_binary_file('global/pg_control')) > 0");
    return String(rows);
  } catch (error) {
    return String(error);
  }
}

async function remove(from: PgNode, { id }: PgNode): Promise<void> {
  const answer = await from.agent.client.request("DELETE", `/v1/nodes/${id}`, undefined, {
    timeoutMs: CHANGE_TIMEOUT_MS,
  });
  assert(answer.kind === "ok", JSON.stringify(answer));
}

async function exists(path: string): Promise<boolean> {
  return await Deno.stat(path).then(() => true, () => false);
}

/** Rejoins a running node that was removed, and checks that its old data directory is preserved. */
async function rejoin(node: PgNode, secret: string): Promise<void> {
  const { text } = await (await localCommandOf(node.agent))("rejoin", secret);
  assertMatch(text, /has joined/);
  const [, oldDataDir] = /data directory was moved to (.*)/.exec(text) ?? [];
  assert(await exists(`${oldDataDir}/global/pg_control`), text);
}

const REMOVED: PgTestScenario = [
  "a removed node receives no more WAL, cannot log in, and rejoins as a new member",
  async ({ cluster, before: { primary } }) => {
    const [standby] = await cluster.standbys();
    assert(standby);
    const stolen = await passwordOf(standby);
    assertEquals(await tryReadFile(primary, stolen), "t");

    // A request that goes to a frozen leader has an unknown outcome, which is not the subject here.
    await cluster.transferLeadership(primary.agent);
    // The frozen agent does not learn of its removal, and its PostgreSQL keeps running.
    standby.agent.freeze();
    const { id } = standby;
    await remove(primary, standby);

    await primary.query("create table after_removal as select 1 as one");
    const { rows } = await primary.query(
      `select application_name from pg_stat_replication where application_name like 'pgraft_${id}_%'
       union all select slot_name from pg_replication_slots where slot_name = 'pgraft_${id}'`,
    );
    assertEquals(rows, []);

    for (const node of cluster.nodes) {
      if (node === standby) continue;
      assertMatch(await tryReadFile(node, stolen), /authentication failed|pg_hba|not permitted to log in/);
    }
    const lacksTable = await standby.queryLocally("select to_regclass('after_removal') is null");
    assertEquals(lacksTable.rows, [["t"]]);

    standby.agent.thaw();
    await standby.stopped();
    await handOutSecret(primary.agent, standby.agent);
    await rejoin(standby, "");
    await cluster.settled();
    await primary.query("drop table after_removal");
  },
];

const REMOVED_WHILE_DOWN: PgTestScenario = [
  "a node is removed while it is down, stops PostgreSQL when it returns, and can be wiped",
  async ({ cluster, before: { primary } }) => {
    const [standby] = await cluster.standbys();
    assert(standby);
    const run = await localCommandOf(standby.agent);
    assertMatch((await run("wipe --yes")).text, RECOVER.nothingDeleted);
    assertMatch((await run("rejoin --force")).text, /member of a working cluster/);

    await standby.kill();
    await remove(primary, standby);
    standby.restart();
    await untilLogged(standby, MEMBERS.nodeRemoved);
    // It has started PostgreSQL, rejecting connections, before it reached a leader (R15).
    await standby.stopped();

    assertMatch((await run("wipe --yes")).text, /The data of \S+ was deleted/);
    assertEquals(await exists(standby.dataDir), false);
    await standby.agent.process().ended;

    standby.restart();
    await untilLogged(standby, /was wiped/);
    await standby.agent.process().ended;

    await handOutSecret(primary.agent, standby.agent);
    assertMatch((await run("rejoin")).text, /Start node/);
    standby.restart();
    await cluster.settled();
  },
];

const STOPPED: PgTestScenario = [
  "pgraft stop --postgres stops the primary, which switches over first",
  async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const run = await localCommandOf(primary.agent);

    assertMatch((await run("stop --postgres")).text, /has stopped/);
    assertEquals(primary.processes(), []);
    assertEquals((await primary.agent.process().ended).code, 0);

    await untilFailedOver(scenario);
    assert((await cluster.history()).some(({ kind }) => kind === "switchover"));
    primary.restart();
    await cluster.settled();
  },
];

const PASSWORDS: readonly PgTestScenario[] = [
  [
    "every node's password is rotated",
    async ({ cluster }) => {
      // Only a standby's password file has an entry.
      const oldLogins = await Promise.all((await cluster.standbys()).map(passwordOf));

      for (const node of cluster.nodes) {
        await completeMemberTask(cluster, node, "password");
      }

      const { primary } = await cluster.settled();
      for (const login of oldLogins) {
        assertMatch(await tryReadFile(primary, login), /authentication failed/);
      }
    },
  ],
  [
    "the primary dies during a password rotation",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);

      await post(primary, `/v1/nodes/${standby.id}/password`, {});
      await primary.kill();

      await untilFailedOver(scenario);
      primary.restart();
      await cluster.settled();
    },
  ],
];

function countSuspensions({ agent }: PgNode): number {
  return agent.output().split("code=node_stopping request=suspend").length - 1;
}

async function countKept(node: PgNode): Promise<unknown> {
  const { rows } = await node.query("select count(*) from kept");
  return rows;
}

/** Loses two nodes at once. There is no write load, because the survivor might lack the last commits. */
async function recoverFromLostQuorum(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await primary.query("create table kept as select generate_series(1, 50)");
  const [survivor, other] = await cluster.standbys();
  assert(survivor && other);
  await until(async () => `${await countKept(survivor)}` === "50" || null, { what: "the survivor has all rows" });

  const run = await localCommandOf(survivor.agent);
  assertMatch((await run("recover --dry-run")).text, /The cluster still has a quorum/);

  // Killing a node takes so long that the other two could fail over meanwhile.
  for (const { agent } of [primary, other]) agent.freeze();
  await Promise.all([primary.kill(), other.kill()]);
  await until(async () => await survivor.agent.client.leaderId() === 0 || null, {
    what: "the survivor knows no leader",
  });

  // recover refuses while something listens at the address of a node that is said to be lost.
  const bothIds = `${primary.id},${other.id}`;
  {
    const [hostname = "", port] = other.agent.raft.split(":");
    using _listener = Deno.listen({ hostname, port: Number(port) });
    const suspensions = countSuspensions(survivor);
    const whileReachable = await run(`recover --lost ${bothIds}`);
    assertEquals(whileReachable.code, 1, whileReachable.text);
    assertEquals(countSuspensions(survivor), suspensions);
    assertMatch(whileReachable.text, /Other nodes are still reachable: node ?\d/);
  }

  // It also refuses unless the old primary is declared lost.
  const partial = await run(`recover --lost=${other.id}`);
  assertEquals(partial.code, 1, partial.text);
  assertMatch(partial.text, /Acknowledged commits may be missing/);

  const recovered = await run(`recover --lost ${bothIds}`);
  assertEquals(recovered.code, 0, recovered.text);

  const next = await cluster.untilWritable(epoch);
  assertEquals(next.primary, survivor);
  // PostgreSQL accepts connections a moment after the cluster has recorded the new primary.
  await until(() => countKept(survivor), { what: "the survivor accepts connections" });
  await survivor.query("insert into kept values (51)");

  // The lost nodes return with their old data, learn of their removal, and stop PostgreSQL.
  const lost = [primary, other];
  for (const node of lost) node.restart();
  for (const node of lost) {
    await untilLogged(node, MEMBERS.nodeRemoved);
    await node.stopped();
    await rejoin(node, await secretOf(survivor.agent));
  }

  const restored = await cluster.settled();
  assertEquals(restored.primary, survivor);
  for (const node of cluster.nodes) {
    assertEquals(await countKept(node), [["51"]]);
  }
}

/** The first node of `pgraft init` knows no other one. `pgraft rejoin` needs them. */
async function configureJoinOnFirstNode(cluster: PgCluster): Promise<void> {
  const { agent } = cluster.node(1);
  const others = cluster.nodes.slice(1).map((node) => node.agent.raft);
  const text = await Deno.readTextFile(agent.configFile);
  await Deno.writeTextFile(agent.configFile, text.replace(/^members = .*/m, `join = ${others}`));
  await agent.terminate();
  agent.restart();
  await agent.ready();
}

/** Members that change their password, stop, are removed, or are lost. */
export const REMOVAL_STEPS: readonly ClusterStep[] = [
  ["(setup: the first node is configured with the other nodes' addresses)", configureJoinOnFirstNode],
  ...stepsUnderLoad([...PASSWORDS, STOPPED, REMOVED, REMOVED_WHILE_DOWN]),
  [
    "two of three nodes are lost permanently, the third is recovered, and the others rejoin",
    recoverFromLostQuorum,
  ],
];
