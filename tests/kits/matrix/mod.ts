/**
 * A matrix with a plain PostgreSQL as the oracle. A cell brings a database into a state, makes a checkpoint, and lets
 * an event happen. Whatever a client of the plain server can do afterwards, a client of the cluster must be able to do
 * too. The cluster must become whole, and lose no acknowledged row.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { messageOf, present, sendSignal } from "../../../base/mod.ts";
import { dataMajor } from "../../../pg/instance/mod.ts";
import { print } from "../base/print.ts";
import { okValue, until } from "../nodes/mod.ts";
import { LONG_STATEMENT_MS } from "../postgres/fault_test_kit.ts";
import {
  connectPostgres,
  type PgCluster,
  type PgNode,
  TEST_PASSWORD,
  type WireConnection,
  withPgCluster,
} from "../postgres/mod.ts";
import { PlainServer } from "../postgres/plain_server.ts";
import { type FaultUnderLoad, post, underLoad } from "../postgres/scenario_kit.ts";
import { type DatabaseState, MATRIX_PARAMETERS } from "./states.ts";

export * from "./states.ts";

/** A column of the matrix. */
export interface MatrixEvent {
  readonly name: string;
  /** The nearest event of a plain server; null if it happens to a standby. `pid` is the state's own session. */
  readonly plain: ((server: PlainServer, pid: number) => Promise<void>) | null;
  readonly cluster: (scenario: FaultUnderLoad, pid: number, state: DatabaseState) => Promise<unknown>;
  readonly needsStandbys?: true;
}

export type Cell = readonly [DatabaseState, MatrixEvent];

type Connect = (user: string) => Promise<WireConnection>;

/** A superuser that no state changes. */
const ADMIN = "admin";
const SETUP = `create role ${ADMIN} superuser login password '${TEST_PASSWORD}';
create table scratch (a int); alter table scratch owner to app`;
const ABILITIES = ["select count(*) from scratch", "insert into scratch values (0)", "vacuum scratch"];
/** An event may take this many changes of primary. */
const MAX_EPOCHS = 2;

async function request(node: PgNode, path: string, body: object = {}): Promise<void> {
  okValue(await post(node, path, body));
}

/**
 * The switchover must succeed, except for a known limitation: on PostgreSQL 14 a crashed promotion ends the epoch
 * (T44). The old primary may win the next one, and the request then reports a conflict.
 */
async function switchOver({ cluster, before: { primary } }: FaultUnderLoad, state: DatabaseState): Promise<void> {
  const answer = await post(primary, "/v1/switchover", {});
  const mayConflict = state.crashesPromotion && await dataMajor(primary.dataDir) === 14;
  if (mayConflict && answer.kind !== "ok" && answer.code === "conflict") {
    const [record] = await cluster.history();
    assertEquals([record?.reason, record?.to], ["takeover_failed", primary.id], answer.detail);
    return;
  }
  okValue(answer);
}

async function powerCycle(nodes: readonly PgNode[]): Promise<void> {
  // Finding a node's processes takes long enough for the remaining nodes to begin a failover, unless they are frozen.
  for (const node of nodes) node.agent.freeze();
  await Promise.all(nodes.map((node) => node.kill()));
  for (const node of nodes) node.restart();
}

/** Returns when the cluster has noticed that the standby no longer streams, or the standby runs again. */
async function taskOnStandby(cluster: PgCluster, kind: string): Promise<void> {
  const standby = present((await cluster.standbys())[0], "a standby");
  const before = standby.postmaster();
  await request(standby, `/v1/nodes/${standby.id}/${kind}`);
  await until(async () => {
    const { state } = (await cluster.view()).members.find(({ id }) => id === standby.id) ?? {};
    return state !== "streaming" || ![before, null].includes(standby.postmaster()) || null;
  }, { what: `node ${standby.id} begins its ${kind}` });
}

export const EVENTS = {
  backendKilled: {
    name: "a backend is killed",
    plain: (server, pid) => server.killBackend(pid),
    cluster: (_, pid) => Promise.resolve(sendSignal(pid, "SIGKILL")),
  },
  primaryKilled: {
    name: "the primary is killed",
    plain: (server) => server.restart("immediate"),
    async cluster({ cluster, before: { primary, epoch } }): Promise<void> {
      await primary.kill();
      if (cluster.nodes.length > 1) await cluster.untilWritable(epoch);
      primary.restart();
    },
  },
  allKilled: {
    name: "all nodes are killed",
    plain: (server) => server.restart("immediate"),
    cluster: ({ cluster }) => powerCycle(cluster.nodes),
    needsStandbys: true,
  },
  cleanRestart: {
    name: "a clean restart",
    plain: (server) => server.restart(),
    cluster: ({ before: { primary } }) => request(primary, `/v1/nodes/${primary.id}/restart`, { in_place: true }),
  },
  switchover: {
    name: "a switchover",
    plain: (server) => server.restart(),
    cluster: (scenario, _pid, state) => switchOver(scenario, state),
    needsStandbys: true,
  },
  standbyRestarted: {
    name: "a standby is restarted",
    plain: null,
    cluster: ({ cluster }) => taskOnStandby(cluster, "restart"),
    needsStandbys: true,
  },
  clone: {
    name: "a clone",
    plain: null,
    cluster: ({ cluster }) => taskOnStandby(cluster, "reinit"),
    needsStandbys: true,
  },
} as const satisfies Record<string, MatrixEvent>;

/** Enters a state and makes a checkpoint. Returns the process of its first session. */
async function enter(state: DatabaseState, connect: Connect, sessions: DisposableStack): Promise<number> {
  const open = async (): Promise<WireConnection> => sessions.use(await connect(ADMIN));
  const [first, second] = [await open(), await open()];
  const pid = Number((await first.query("select pg_backend_pid()")).rows[0]?.[0]);
  // The first one reads the catalog of roles, which a state may lock.
  await second.query("checkpoint", LONG_STATEMENT_MS);
  for (const statement of state.enter) await first.query(statement, LONG_STATEMENT_MS);
  await state.occupy?.(open, first);
  await second.query("checkpoint", LONG_STATEMENT_MS);
  return pid;
}

async function runAs(connect: Connect, user: string, statements: readonly string[]): Promise<void> {
  using session = await connect(user);
  for (const statement of statements) await session.query(statement, LONG_STATEMENT_MS);
}

/** Returns the statements that a client of the plain server can run after the event. */
async function askOracle(server: PlainServer, [state, event]: Cell): Promise<string[]> {
  const connect: Connect = (user) => server.connect(user);
  const able: string[] = [];
  {
    using sessions = new DisposableStack();
    const pid = await enter(state, connect, sessions);
    await event.plain?.(server, pid);
  }
  await until(() => runAs(connect, "app", ["select"]).then(() => true), { what: "the plain server admits a client" });
  for (const statement of ABILITIES) {
    await runAs(connect, "app", [statement]).then(() => able.push(statement), () => {});
  }
  await runAs(connect, ADMIN, state.cure);
  return able;
}

async function runOnCluster(scenario: FaultUnderLoad, [state, event]: Cell, able: readonly string[]): Promise<void> {
  const { cluster, before: { primary, epoch } } = scenario;
  using sessions = new DisposableStack();
  const pid = await enter(
    state,
    (user) => connectPostgres({ address: { host: "127.0.0.1", port: primary.port, user } }),
    sessions,
  );
  const sinceMs = performance.now();
  const happening = event.cluster(scenario, pid, state);
  if (event.plain) await Promise.all([happening, cluster.untilWritable(epoch)]);
  else await happening;
  const tookMs = Math.round(performance.now() - sinceMs);
  if (state.blocksStandbys) sessions.dispose();
  const whole = await cluster.settled();
  sessions.dispose();
  assert(whole.epoch <= epoch + (event.plain ? MAX_EPOCHS : 0), `epoch ${epoch} has become ${whole.epoch}`);
  const connect: Connect = (user) => connectPostgres({ address: present(cluster.routers()[0], "a router"), user });
  await until(() => runAs(connect, "app", ["select"]).then(() => true), { what: "a router admits a client" });
  for (const statement of able) {
    await runAs(connect, "app", [statement]).catch((error) => assertEquals(messageOf(error), "", statement));
  }
  await runAs(connect, ADMIN, state.cure);
  // The figure decides nothing.
  if (event.plain) {
    print(`open after ${tookMs} ms: ${state.name}; ${event.name}`);
  }
}

/** Defines a test that runs cells on one cluster. It stops at the first that fails. */
export function testCells(name: string, size: 1 | 3, cells: readonly Cell[]): void {
  const options = { size, parameters: MATRIX_PARAMETERS };
  Deno.test(name, async (t) => {
    await using plain = await PlainServer.startOnSocket(MATRIX_PARAMETERS);
    await runAs((user) => plain.connect(user), "postgres", ["create role app login", SETUP]);
    const fitting = cells.filter(([{ sinceMajor = 0 }, { needsStandbys }]) =>
      sinceMajor <= plain.binaries.major && (size > 1 || !needsStandbys)
    );
    if (fitting.length === 0) return;
    await withPgCluster(options, async (cluster) => {
      await (await cluster.settled()).primary.query(SETUP);
      for (const cell of fitting) {
        const isOk = await t.step(cell.map((one) => one.name).join("; "), async () => {
          const able = await askOracle(plain, cell);
          await underLoad(cluster, (scenario) => runOnCluster(scenario, cell, able), "light");
        });
        assert(isOk, "The cells after a failed one were not tried");
      }
    });
  });
}
