/**
 * Steps for `members_test.ts`, in which nodes change their password, stop, are removed, or are lost. They run in order
 * on one three-node cluster, and each name completes "no acknowledged row is lost when".
 *
 * Each scenario runs while clients insert rows (`ledger`), and fails if an acknowledged row is lost. `before` is the
 * primary and the epoch at its start. A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()`
 * ends both like a power loss, and `restart()` starts the agent again. An epoch is the term of one primary:
 * `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * `localCommandOf()` returns a function that runs `pgraft COMMAND` on a node's machine. A removal changes the cluster's
 * secret, so a node needs the new one to rejoin.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists, present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { handOutSecret, type LocalCommand, localCommandOf, secretOf } from "../../kits/nodes/recover_kit.ts";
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

interface Login {
  readonly user: string;
  readonly password: string;
}

/** Reads a standby's replication role and password, as anyone with access to its machine could. */
async function loginOf({ agent }: PgNode): Promise<Login> {
  const passfile = await Deno.readTextFile(join(agent.directory, "run/passfile"));
  const [_host, _port, _database, user = "", password = ""] = passfile.trim().split(":");
  return { user, password };
}

/** Reads a file from a server, as pg_rewind does. Returns "t" on success, or the error. */
async function tryReadFile({ port }: PgNode, login: Login): Promise<string> {
  try {
    using session = await connectPostgres({ address: { host: "127.0.0.1", port, ...login } });
    const { rows } = await session.query("select length(pg_read_binary_file('global/pg_control')) > 0");
    return String(rows);
  } catch (error) {
    return String(error);
  }
}

/** Removes a node from the cluster, through the primary's API. */
async function removeNode({ id }: PgNode, primary: PgNode): Promise<void> {
  const options = { timeoutMs: CHANGE_TIMEOUT_MS };
  const response = await primary.agent.client.request("DELETE", `/v1/nodes/${id}`, undefined, options);
  assertEquals(response.kind, "ok", JSON.stringify(response));
}

async function firstStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

/**
 * Rejoins a running node that was removed, and checks that its old data directory is preserved. Without `secret`, the
 * node uses its secret file.
 */
async function rejoin(node: PgNode, secret = ""): Promise<void> {
  const run = await localCommandOf(node.agent);
  const { text } = await run("rejoin", secret);
  assertMatch(text, /has joined/);
  const [, oldDataDir] = /data directory was moved to (.*)/.exec(text) ?? [];
  assert(await pathExists(`${oldDataDir}/global/pg_control`), text);
}

async function assertHasNoStreamOrSlot({ id }: PgNode, primary: PgNode): Promise<void> {
  const { rows } = await primary.query(
    `select application_name from pg_stat_replication where application_name like 'pgraft_${id}_%'
     union all select slot_name from pg_replication_slots where slot_name = 'pgraft_${id}'`,
  );
  assertEquals(rows, []);
}

async function assertRejectedByAll(login: Login, nodes: readonly PgNode[]): Promise<void> {
  for (const node of nodes) {
    assertMatch(await tryReadFile(node, login), /authentication failed|pg_hba|not permitted to log in/);
  }
}

async function assertLacksTable(node: PgNode, table: string): Promise<void> {
  const { rows } = await node.queryLocally(`select to_regclass('${table}') is null`);
  assertEquals(rows, [["t"]]);
}

const REMOVED: PgTestScenario = [
  "a removed node has no access to the data until it rejoins",
  async ({ cluster, before: { primary } }) => {
    const removed = await firstStandby(cluster);
    const remaining = cluster.nodes.filter((node) => node !== removed);
    const stolenLogin = await loginOf(removed);
    assertEquals(await tryReadFile(primary, stolenLogin), "t");
    // A request that goes to a frozen Raft leader has an unknown outcome, which is not the subject here.
    await cluster.transferLeadership(primary.agent);
    // The frozen agent does not learn of its removal, and its PostgreSQL keeps running.
    removed.agent.freeze();

    await removeNode(removed, primary);
    await primary.query("create table after_removal as select 1 as one");

    await assertHasNoStreamOrSlot(removed, primary);
    await assertRejectedByAll(stolenLogin, remaining);
    await assertLacksTable(removed, "after_removal");

    removed.agent.thaw();
    await removed.stopped();
    await handOutSecret(primary.agent, removed.agent);
    await rejoin(removed);
    await cluster.settled();
    await primary.query("drop table after_removal");
  },
];

const STILL_A_MEMBER: readonly PgTestScenario[] = [
  ["pgraft wipe refuses to delete the data of a member", async ({ cluster }) => {
    const run = await localCommandOf((await firstStandby(cluster)).agent);

    const { text } = await run("wipe --yes");

    assertMatch(text, RECOVER.nothingDeleted);
  }],
  ["pgraft rejoin refuses to reset a member, even with --force", async ({ cluster }) => {
    const run = await localCommandOf((await firstStandby(cluster)).agent);

    const { text } = await run("rejoin --force");

    assertMatch(text, /member of a working cluster/);
  }],
];

async function assertStopsPostgresOnReturn(removed: PgNode): Promise<void> {
  removed.restart();
  await untilLogged(removed, MEMBERS.nodeRemoved);
  // It has started PostgreSQL, rejecting connections, before it reached a Raft leader (R15).
  await removed.stopped();
}

async function assertWipeDeletesData(removed: PgNode, run: LocalCommand): Promise<void> {
  const { text } = await run("wipe --yes");
  assertMatch(text, /The data of \S+ was deleted/);
  assertEquals(await pathExists(removed.dataDir), false);
  await removed.agent.process().ended;
}

async function assertRefusesToStart(wiped: PgNode): Promise<void> {
  wiped.restart();
  await untilLogged(wiped, /was wiped/);
  await wiped.agent.process().ended;
}

const REMOVED_WHILE_DOWN: PgTestScenario = [
  "a node that was removed while it was down is wiped before it rejoins",
  async ({ cluster, before: { primary } }) => {
    const removed = await firstStandby(cluster);
    const run = await localCommandOf(removed.agent);
    await removed.kill();

    await removeNode(removed, primary);

    await assertStopsPostgresOnReturn(removed);
    await assertWipeDeletesData(removed, run);
    await assertRefusesToStart(removed);

    await handOutSecret(primary.agent, removed.agent);
    const { text } = await run("rejoin");

    assertMatch(text, /Start node/);
    removed.restart();
    await cluster.settled();
  },
];

const STOPPED: PgTestScenario = [
  "pgraft stop --postgres stops the primary after a switchover",
  async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const run = await localCommandOf(primary.agent);

    const { text } = await run("stop --postgres");

    assertMatch(text, /has stopped/);
    assertEquals(primary.processes(), []);
    const agentExit = await primary.agent.process().ended;
    assertEquals(agentExit.code, 0);
    await untilFailedOver(scenario);
    const changes = await cluster.history();
    assert(changes.some(({ kind }) => kind === "switchover"));

    primary.restart();
    await cluster.settled();
  },
];

const PASSWORDS: readonly PgTestScenario[] = [
  ["a password rotation on every node invalidates the old passwords", async ({ cluster }) => {
    // Only a standby's password file has an entry.
    const oldLogins = await Promise.all((await cluster.standbys()).map(loginOf));

    for (const node of cluster.nodes) await completeMemberTask(cluster, node, "password");

    const { primary } = await cluster.settled();
    for (const login of oldLogins) assertMatch(await tryReadFile(primary, login), /authentication failed/);
  }],
  ["the primary dies during a password rotation", async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const standby = await firstStandby(cluster);

    await post(primary, `/v1/nodes/${standby.id}/password`, {});
    await primary.kill();

    await untilFailedOver(scenario);
    primary.restart();
    await cluster.settled();
  }],
];

/** Counts how often `pgraft recover` has suspended a node's agent to work on its files. */
function countSuspensions({ agent }: PgNode): number {
  return agent.output().split("code=node_stopping request=suspend").length - 1;
}

async function countKeptRows(node: PgNode): Promise<number> {
  const { rows } = await node.query("select count(*) from kept");
  return Number(rows[0]?.[0]);
}

/** Listens at a dead node's Raft address, so that it seems to be running. */
function listenAs({ agent }: PgNode): Disposable {
  const [hostname = "", port] = agent.raft.split(":");
  return Deno.listen({ hostname, port: Number(port) });
}

/** A cluster that has lost its primary and one standby. */
interface Disaster {
  readonly survivor: PgNode;
  readonly lostPrimary: PgNode;
  readonly lostStandby: PgNode;
  /** The epoch of the lost primary. */
  readonly epoch: number;
  /** Runs a command on the survivor. */
  readonly run: LocalCommand;
  /** Runs `pgraft recover` on the survivor, and declares both other nodes lost. */
  recover(): ReturnType<LocalCommand>;
}

/** Kills two nodes at once, after the third has received the table `kept` with 50 rows. */
async function loseQuorum(cluster: PgCluster): Promise<Disaster> {
  const { primary: lostPrimary, epoch } = await cluster.settled();
  await lostPrimary.query("create table kept as select generate_series(1, 50)");
  const [survivor, lostStandby] = await cluster.standbys();
  assert(survivor && lostStandby);
  await until(async () => assertEquals(await countKeptRows(survivor), 50), { what: "the survivor has all rows" });
  const run = await localCommandOf(survivor.agent);

  // Killing a node takes so long that the other two could fail over meanwhile.
  for (const { agent } of [lostPrimary, lostStandby]) agent.freeze();
  await Promise.all([lostPrimary.kill(), lostStandby.kill()]);
  await until(async () => await survivor.agent.client.leaderId() === 0 || null, {
    what: "the survivor knows no leader",
  });
  const recover = (): ReturnType<LocalCommand> => run(`recover --lost ${lostPrimary.id},${lostStandby.id}`);
  return { survivor, lostPrimary, lostStandby, epoch, run, recover };
}

/** The steps from a lost quorum to a whole cluster. They have no write load, whose last commits could be lost. */
function lostQuorumSteps(): ClusterStep[] {
  let disaster: Disaster;
  return [
    ["pgraft recover refuses while the cluster has a quorum", async (cluster) => {
      await cluster.settled();
      const run = await localCommandOf((await firstStandby(cluster)).agent);

      const { text } = await run("recover --dry-run");

      assertMatch(text, /The cluster still has a quorum/);
    }],
    ["(setup: the primary and a standby are lost)", async (cluster) => {
      disaster = await loseQuorum(cluster);
    }],
    ["pgraft recover leaves the survivor alone while a lost node is reachable", async () => {
      using _listener = listenAs(disaster.lostStandby);
      const suspensions = countSuspensions(disaster.survivor);

      const { code, text } = await disaster.recover();

      assertEquals(code, 1, text);
      assertMatch(text, /Other nodes are still reachable: node ?\d/);
      assertEquals(countSuspensions(disaster.survivor), suspensions);
    }],
    ["pgraft recover refuses unless the old primary is declared lost", async () => {
      const { code, text } = await disaster.run(`recover --lost=${disaster.lostStandby.id}`);

      assertEquals(code, 1, text);
      assertMatch(text, /Acknowledged commits may be missing/);
    }],
    ["pgraft recover makes the survivor a writable primary", async (cluster) => {
      const { survivor, epoch } = disaster;

      const { code, text } = await disaster.recover();

      assertEquals(code, 0, text);
      const { primary } = await cluster.untilWritable(epoch);
      assertEquals(primary, survivor);
      // PostgreSQL accepts connections a moment after the cluster has recorded the new primary.
      await until(() => countKeptRows(survivor), { what: "the survivor accepts connections" });
      await survivor.query("insert into kept values (51)");
    }],
    ["the lost nodes return with their old data, and rejoin as the survivor's standbys", async (cluster) => {
      const { survivor, lostPrimary, lostStandby } = disaster;
      const lost = [lostPrimary, lostStandby];

      for (const node of lost) node.restart();
      for (const node of lost) {
        await untilLogged(node, MEMBERS.nodeRemoved);
        await node.stopped();
        await rejoin(node, await secretOf(survivor.agent));
      }

      const { primary } = await cluster.settled();
      assertEquals(primary, survivor);
      for (const node of cluster.nodes) assertEquals(await countKeptRows(node), 51);
    }],
  ];
}

/** `pgraft rejoin` needs the addresses of other nodes, which the configuration of the first node lacks. */
async function configureJoinOnFirstNode(cluster: PgCluster): Promise<void> {
  const { agent } = cluster.node(1);
  const others = cluster.nodes.filter(({ id }) => id !== agent.id).map((node) => node.agent.raft);
  const text = await Deno.readTextFile(agent.configFile);
  await Deno.writeTextFile(agent.configFile, text.replace(/^members = .*/m, `join = ${others}`));
  await agent.terminate();
  agent.restart();
  await agent.ready();
}

/** Members that change their password, stop, are removed, or are lost. */
export const REMOVAL_STEPS: readonly ClusterStep[] = [
  ["(setup: the first node is configured with the other nodes' addresses)", configureJoinOnFirstNode],
  ...stepsUnderLoad([...PASSWORDS, STOPPED, REMOVED, ...STILL_A_MEMBER, REMOVED_WHILE_DOWN]),
  ...lostQuorumSteps(),
];
