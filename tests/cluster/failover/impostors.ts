import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgNode } from "../../kits/postgres/mod.ts";
import type { PgTestScenario } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const impostorStreamedMessage = (role: string): RegExp => new RegExp(`code=standby_impersonated role=${role}`);

/** Part of what a standby logs when its upstream lacks the WAL that it needs next. */
const MISSING_WAL_MESSAGE = "could not find record while";

/** A role with REPLICATION that does not belong to a node. */
export const IMPOSTOR_ROLE = "decoder";

/** How long replication stays interrupted: longer than an agent waits before it searches the log for a cause. */
const INTERRUPTION_MS = 1000;

async function pidOf(node: PgNode, kind: string): Promise<number> {
  const { rows } = await node.query(`select pid from pg_stat_activity where backend_type = '${kind}'`);
  return Number(rows[0]?.[0]);
}

/** Returns the ID of a node's data directory, which changes with each clone. */
async function dataDirectoryIdOf({ dataDir }: PgNode): Promise<string> {
  return await Deno.readTextFile(join(dataDir, "pgraft_copy"));
}

/** Clients that pose as members, or mislead one. */
export const IMPOSTOR_SCENARIOS: readonly PgTestScenario[] = [
  [
    "an unauthenticated client forges a log message about missing WAL, which causes no clone",
    async ({ cluster }) => {
      const [standby] = await cluster.standbys();
      assert(standby);
      const dataDirectoryId = await dataDirectoryIdOf(standby);
      const startup = await pidOf(standby, "startup");
      const receiver = await pidOf(standby, "walreceiver");

      // The startup process is frozen, so that it does not start another WAL receiver.
      sendSignal(startup, "SIGSTOP");
      try {
        sendSignal(receiver, "SIGTERM");
        const { port } = standby;
        // PostgreSQL logs the user name of a failed login.
        await assertRejects(() => connectPostgres({ address: { host: "127.0.0.1", port }, user: MISSING_WAL_MESSAGE }));
        assertMatch(standby.serverLog(), new RegExp(MISSING_WAL_MESSAGE));
        const sinceMs = performance.now();
        // No event signals that a clone does not start, so the test has to wait.
        await until(() => performance.now() - sinceMs > INTERRUPTION_MS || null, {
          what: "replication has been interrupted for long enough",
        });
      } finally {
        sendSignal(startup, "SIGCONT");
      }

      await cluster.settled();
      assertEquals(await dataDirectoryIdOf(standby), dataDirectoryId);
    },
  ],
  [
    "the slot of a stopped standby is dropped, and is then recreated",
    async ({ cluster, before: { primary } }) => {
      const [standby] = await cluster.standbys();
      assert(standby);
      await standby.kill();

      const slots = `from pg_replication_slots where slot_name = 'pgraft_${standby.id}'`;
      const isIdle = async (): Promise<boolean | null> =>
        (await primary.query(`select ${slots} and not active`)).rows.length > 0 || null;
      await until(isIdle, { what: "the slot is inactive" });
      await primary.query(`select pg_drop_replication_slot(slot_name) ${slots}`);

      standby.restart();
      await cluster.settled();
    },
  ],
  [
    "a role impersonates a synchronous standby, and loses its REPLICATION attribute",
    async ({ cluster, before: { primary } }) => {
      const { rows: [row] } = await primary.query(
        "select application_name from pg_stat_replication order by 1 limit 1",
      );
      await primary.query(`create role ${IMPOSTOR_ROLE} login replication`);
      const archive = join(cluster.root, "posing");
      await Deno.mkdir(archive);
      const conninfo = `host=127.0.0.1 port=${primary.port} user=${IMPOSTOR_ROLE} application_name=${row?.[0]}`;

      // With --synchronous it acknowledges WAL immediately, as a synchronous standby does.
      const receiver = new Deno.Command(findProgram("pg_receivewal"), {
        args: ["--synchronous", "--no-loop", "-D", archive, "-d", conninfo],
        stdin: "null",
        stdout: "null",
        stderr: "null",
      }).spawn();
      try {
        await untilLogged(primary, impostorStreamedMessage(IMPOSTOR_ROLE));
      } finally {
        sendSignal(receiver.pid, "SIGKILL");
        await receiver.status;
      }

      const { rows } = await primary.query(`select rolreplication from pg_roles where rolname = '${IMPOSTOR_ROLE}'`);
      assertEquals(rows, [["f"]]);
      await cluster.settled();
    },
    "pg_receivewal",
  ],
];
