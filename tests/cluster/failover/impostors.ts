import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgNode } from "../../kits/postgres/mod.ts";
import type { PgTestScenario } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const impostorStreamedMessage = (role: string): RegExp => new RegExp(`code=standby_impersonated role=${role}`);

/** What a server says whose upstream does not have the log that comes next. */
const HOPELESS = "could not find record while";

/** Streams, but for another purpose. */
export const POSER = "decoder";

/** How long the stream stays away: longer than an agent waits before it looks for a reason. */
const AWAY_MS = 1000;

async function processOf(node: PgNode, kind: string): Promise<number> {
  const { rows } = await node.query(`select pid from pg_stat_activity where backend_type = '${kind}'`);
  return Number(rows[0]?.[0]);
}

/** Which copy a node's data is. */
async function copyOf({ dataDir }: PgNode): Promise<string> {
  return await Deno.readTextFile(join(dataDir, "pgraft_copy"));
}

/** Clients that pose as members, or mislead one. */
export const IMPOSTOR_SCENARIOS: readonly PgTestScenario[] = [
  [
    "an unauthenticated client has a standby's server say that its log is gone, while its stream is away",
    async ({ cluster }) => {
      const [standby] = await cluster.standbys();
      assert(standby);
      const copy = await copyOf(standby);
      const startup = await processOf(standby, "startup");
      const receiver = await processOf(standby, "walreceiver");
      // Nobody asks for another stream meanwhile.
      sendSignal(startup, "SIGSTOP");
      try {
        sendSignal(receiver, "SIGTERM");
        const { port } = standby;
        await assertRejects(() => connectPostgres({ place: { host: "127.0.0.1", port }, user: HOPELESS }));
        assertMatch(standby.serverLog(), new RegExp(HOPELESS));
        const sinceMs = performance.now();
        // What must not happen has no other sign than that it has not.
        await until(() => performance.now() - sinceMs > AWAY_MS || null, {
          what: "the stream has been away for a while",
        });
      } finally {
        sendSignal(startup, "SIGCONT");
      }
      await cluster.settled();
      assertEquals(await copyOf(standby), copy);
    },
  ],
  [
    "somebody drops the slot of a standby that is down: it is there again when it comes back",
    async ({ cluster, before: { primary } }) => {
      const [standby] = await cluster.standbys();
      assert(standby);
      await standby.kill();
      const slots = `from pg_replication_slots where slot_name = 'pgraft_${standby.id}'`;
      const isIdle = async (): Promise<boolean | null> =>
        (await primary.query(`select ${slots} and not active`)).rows.length > 0 || null;
      await until(isIdle, { what: "nobody uses the slot any more" });
      await primary.query(`select pg_drop_replication_slot(slot_name) ${slots}`);
      standby.restart();
      await cluster.settled();
    },
  ],
  [
    "a role with REPLICATION confirms commits under the name of a standby: it may not stream any more",
    async ({ cluster, before: { primary } }) => {
      const { rows: [row] } = await primary.query(
        "select application_name from pg_stat_replication order by 1 limit 1",
      );
      await primary.query(`create role ${POSER} login replication`);
      const archive = join(cluster.root, "posing");
      await Deno.mkdir(archive);
      const conninfo = `host=127.0.0.1 port=${primary.port} user=${POSER} application_name=${row?.[0]}`;
      // As a synchronous standby does, it tells what it has written at once.
      const receiver = new Deno.Command(findProgram("pg_receivewal"), {
        args: ["--synchronous", "--no-loop", "-D", archive, "-d", conninfo],
        stdin: "null",
        stdout: "null",
        stderr: "null",
      }).spawn();
      try {
        await untilLogged(primary, impostorStreamedMessage(POSER));
      } finally {
        sendSignal(receiver.pid, "SIGKILL");
        await receiver.status;
      }
      const { rows } = await primary.query(`select rolreplication from pg_roles where rolname = '${POSER}'`);
      assertEquals(rows, [["f"]]);
      await cluster.settled();
    },
    "pg_receivewal",
  ],
];
