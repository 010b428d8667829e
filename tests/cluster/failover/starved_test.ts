/**
 * Tests that a lack of CPU time is not mistaken for a failure, and loses no commit.
 *
 * Each cluster has three nodes. A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends
 * both like a power loss, and `restart()` starts the agent again. `settled()` waits until all standbys stream.
 * `underLoad()` has clients insert rows throughout (`ledger`), and fails if an acknowledged row is lost.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { readProcessStat, sendSignal } from "../../../base/mod.ts";
import { startProcess, until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { post, ROWS, underLoad, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Enough busy loops for a load average of 15 on two cores. */
const BUSY_LOOPS = Math.ceil(7.5 * navigator.hardwareConcurrency);
const SWITCHOVERS = 5;
const ROWS_BETWEEN_SWITCHOVERS = 500;
/** The agents get no priority over other processes, as in a container without SYS_NICE. */
const WITHOUT_PRIORITY = { flags: { "node-nice": "0" }, areServices: true };

/** Keeps all processors busy until the result is disposed of. */
function overloadMachine(): AsyncDisposable {
  const loops = new AsyncDisposableStack();
  for (let count = 0; count < BUSY_LOOPS; count++) {
    // The kernel may share processors between sessions, so each loop gets its own.
    loops.use(startProcess({ name: "load", command: "setsid", args: ["sh", "-c", "while :; do :; done"] }));
  }
  return loops;
}

/** Returns the changes of primary, without the bootstrap that the history ends with. */
async function changesOfPrimary(cluster: PgCluster): ReturnType<PgCluster["history"]> {
  return (await cluster.history()).slice(0, -1);
}

Deno.test("on an overloaded machine, the primary changes only in the requested switchovers", () =>
  withPgCluster(WITHOUT_PRIORITY, (cluster) =>
    underLoad(cluster, async ({ ledger }) => {
      await using _overload = overloadMachine();

      for (let count = 0; count < SWITCHOVERS; count++) {
        await ledger.untilAcknowledged(ROWS_BETWEEN_SWITCHOVERS);
        const { primary } = await cluster.settled();
        const response = await post(primary, "/v1/switchover", {});
        assertEquals(response.kind, "ok", JSON.stringify(response));
      }
      await cluster.settled();

      const changes = await changesOfPrimary(cluster);
      assertEquals(changes.length, SWITCHOVERS);
      for (const { kind, from, to } of changes) {
        assertEquals(kind, "switchover");
        assertNotEquals(to, from);
      }
    })));

/** Stops a standby's startup process at a moment when it waits for WAL. */
async function freezeWaitingReplay(standby: PgNode): Promise<void> {
  using connection = await standby.connect();
  const read = async (column: string): Promise<unknown> =>
    (await connection.query(`select ${column} from pg_stat_activity where backend_type = 'startup'`)).rows[0]?.[0];
  const pid = Number(await read("pid"));

  await until(async () => {
    // A process that is stopped while it runs may hold a lock that the query needs.
    const isSleeping = readProcessStat(pid)?.state === "S";
    if (!isSleeping) return null;
    sendSignal(pid, "SIGSTOP");
    if (await read("wait_event") === "RecoveryWalStream") return true;
    sendSignal(pid, "SIGCONT");
    return null;
  }, { what: "replay is frozen while it waits" });
}

/** Stops the primary's walsender for one standby. */
async function freezeStreamTo(standby: PgNode, primary: PgNode): Promise<void> {
  const { rows } = await primary.query(
    `select pid from pg_stat_replication where usename = 'pgraft_replication_${standby.id}'`,
  );
  sendSignal(Number(rows[0]?.[0]), "SIGSTOP");
}

// Rule R13 in docs/internals/rules.md: a standby's position is the end of the WAL on its disk, replayed or not.
Deno.test("a failover keeps the commits that a starved standby has flushed but not replayed", () =>
  withPgCluster({}, (cluster) =>
    underLoad(cluster, async (scenario) => {
      const { ledger, before: { primary } } = scenario;
      const [starved, behind] = await cluster.standbys();
      assert(starved && behind);
      // Only the starved standby gets the last commits, and it does not replay them.
      await freezeWaitingReplay(starved);
      await ledger.untilAcknowledged(ROWS);
      await freezeStreamTo(behind, primary);
      await ledger.untilAcknowledged(ROWS);

      await primary.kill();

      // A node logs this when it prepares its promotion, so the starved standby was chosen before it could replay.
      await untilLogged(starved, AGENT.synchronousStandbysSet);
      starved.thaw();
      await untilFailedOver(scenario);
      primary.restart();
    })));
