/**
 * Scenarios for `failover_test.ts` in which a client poses as a node, or misleads one. Each runs while clients write,
 * and its name completes "no acknowledged row is lost when". An agent is a node's pgraft process.
 *
 * @module
 */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { pause, present, sendSignal, systemClock } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgNode } from "../../kits/postgres/mod.ts";
import type { PgTestScenario } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

/** A role with REPLICATION that does not belong to a node. */
export const IMPOSTOR_ROLE = "decoder";

/** Part of what a standby logs when its upstream lacks the WAL that it needs next. Its agent would then clone it. */
const MISSING_WAL_MESSAGE = "could not find record while";

/** How long replication stays interrupted: longer than an agent waits before it searches the log for a cause. */
const INTERRUPTION_MS = 1000;

async function pidOf(node: PgNode, backendType: string): Promise<number> {
  const { rows } = await node.query(`select pid from pg_stat_activity where backend_type = '${backendType}'`);
  return Number(rows[0]?.[0]);
}

/** Returns the ID of a node's data directory, which changes with each clone. */
async function dataDirectoryIdOf({ dataDir }: PgNode): Promise<string> {
  return await Deno.readTextFile(join(dataDir, "pgraft_copy"));
}

/** Runs a function while a standby has no WAL receiver. */
async function withoutReplication(standby: PgNode, run: () => Promise<void>): Promise<void> {
  const startupPid = await pidOf(standby, "startup");
  const receiverPid = await pidOf(standby, "walreceiver");
  // The startup process is frozen, so that it does not start another WAL receiver.
  sendSignal(startupPid, "SIGSTOP");
  try {
    sendSignal(receiverPid, "SIGTERM");
    await run();
  } finally {
    sendSignal(startupPid, "SIGCONT");
  }
}

/** Gets a text into a server's log without any privilege: PostgreSQL logs the user name of a failed login. */
async function forgeLogMessage(node: PgNode, text: string): Promise<void> {
  await assertRejects(() => connectPostgres({ address: { host: "127.0.0.1", port: node.port }, user: text }));
  assertStringIncludes(node.serverLog(), text);
}

async function dropSlotOf(standby: PgNode, primary: PgNode): Promise<void> {
  const fromItsSlot = `from pg_replication_slots where slot_name = 'pgraft_${standby.id}'`;
  await until(async () => (await primary.query(`select ${fromItsSlot} and not active`)).rows.length > 0 || null, {
    what: "the slot is inactive",
  });
  await primary.query(`select pg_drop_replication_slot(slot_name) ${fromItsSlot}`);
}

/** Runs a function while `pg_receivewal` streams from the primary, as the impostor, under a real standby's name. */
async function whilePosingAsStandby(primary: PgNode, walDir: string, run: () => Promise<unknown>): Promise<void> {
  const { rows } = await primary.query("select application_name from pg_stat_replication order by 1 limit 1");
  const conninfo = `host=127.0.0.1 port=${primary.port} user=${IMPOSTOR_ROLE} application_name=${rows[0]?.[0]}`;
  await Deno.mkdir(walDir);
  // With --synchronous it acknowledges WAL immediately, as a synchronous standby does.
  const receiver = new Deno.Command(findProgram("pg_receivewal"), {
    args: ["--synchronous", "--no-loop", "-D", walDir, "-d", conninfo],
    stdin: "null",
    stdout: "null",
    stderr: "null",
  }).spawn();
  try {
    await run();
  } finally {
    sendSignal(receiver.pid, "SIGKILL");
    await receiver.status;
  }
}

/** Each has a name, a function, and the programs that it needs. */
export const IMPOSTOR_SCENARIOS: readonly PgTestScenario[] = [
  ["a client forges a log message about missing WAL, which causes no clone", async ({ cluster }) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    const dataDirectoryId = await dataDirectoryIdOf(standby);

    await withoutReplication(standby, async () => {
      await forgeLogMessage(standby, MISSING_WAL_MESSAGE);
      // No event signals that a clone does not start, so the test has to wait.
      await pause(systemClock(), INTERRUPTION_MS);
    });
    await cluster.settled();

    assertEquals(await dataDirectoryIdOf(standby), dataDirectoryId);
  }],
  ["a client drops the slot of a stopped standby, which still streams again", async ({ cluster, before }) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    await standby.kill();

    await dropSlotOf(standby, before.primary);
    standby.restart();

    await cluster.settled();
  }],
  ["a role poses as a synchronous standby, which costs it REPLICATION", async ({ cluster, before: { primary } }) => {
    await primary.query(`create role ${IMPOSTOR_ROLE} login replication`);

    await whilePosingAsStandby(primary, join(cluster.root, "posing"), async () => {
      await untilLogged(primary, new RegExp(`code=standby_impersonated role=${IMPOSTOR_ROLE}`));
    });

    const { rows } = await primary.query(`select rolreplication from pg_roles where rolname = '${IMPOSTOR_ROLE}'`);
    assertEquals(rows, [["f"]]);
    await cluster.settled();
  }, "pg_receivewal"],
];
