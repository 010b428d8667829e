/**
 * Tests that a lack of CPU time is not mistaken for a failure, and loses no commit.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { readProcessStat, sendSignal } from "../../../base/mod.ts";
import { okValue, startProcess, until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { post, ROWS, underLoad, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Enough busy loops for a load average of 15 on two cores. */
const BUSY_LOOPS = Math.ceil(7.5 * navigator.hardwareConcurrency);
const SWITCHOVERS = 5;
const ROWS_BETWEEN = 500;

Deno.test("an overloaded machine causes no failover and no failed switchover", () =>
  // The agents get no priority over the load, as in a container without SYS_NICE.
  withPgCluster({ flags: { "node-nice": "0" }, areServices: true }, (cluster) =>
    underLoad(cluster, async ({ ledger }) => {
      await using load = new AsyncDisposableStack();
      for (let count = 0; count < BUSY_LOOPS; count++) {
        // The kernel may share processors between sessions, so each loop gets its own.
        const args = ["sh", "-c", "while :; do :; done"];
        load.use(startProcess({ name: "load", command: "setsid", args }));
      }

      for (let round = 0; round < SWITCHOVERS; round++) {
        await ledger.untilAcknowledged(ROWS_BETWEEN);
        const { primary } = await cluster.settled();
        okValue(await post(primary, "/v1/switchover", {}));
      }

      await cluster.settled();
      // The oldest record, which is the last, is the bootstrap.
      const changes = (await cluster.history()).slice(0, -1);
      assertEquals(
        changes.map(({ kind, from, to }) => [kind, from !== to]),
        Array.from({ length: SWITCHOVERS }, () => ["switchover", true]),
      );
    })));

/** Stops a standby's startup process at a moment when it waits for WAL. */
async function freezeWaitingReplay(standby: PgNode): Promise<void> {
  using connection = await standby.connect();
  const read = async (column: string): Promise<unknown> =>
    (await connection.query(`select ${column} from pg_stat_activity where backend_type = 'startup'`)).rows[0]?.[0];
  const pid = Number(await read("pid"));

  await until(async () => {
    // A process that is stopped while it runs may hold a lock that the query needs.
    if (readProcessStat(pid)?.state !== "S") return null;
    sendSignal(pid, "SIGSTOP");
    if (await read("wait_event") === "RecoveryWalStream") return true;
    sendSignal(pid, "SIGCONT");
    return null;
  }, { what: "replay is frozen while it waits" });
}

Deno.test("R13: a standby whose replay gets no CPU time still reports all WAL that it has flushed", () =>
  withPgCluster({}, (cluster) =>
    underLoad(cluster, async (scenario) => {
      const { ledger, before: { primary } } = scenario;
      const [ahead, behind] = await cluster.standbys();
      assert(ahead && behind);

      // One standby flushes WAL without replaying it. The other stops receiving, so only the first has all commits.
      await freezeWaitingReplay(ahead);
      await ledger.untilAcknowledged(ROWS);
      const { rows } = await primary.query(
        `select pid from pg_stat_replication where usename = 'pgraft_replication_${behind.id}'`,
      );
      sendSignal(Number(rows[0]?.[0]), "SIGSTOP");
      await ledger.untilAcknowledged(ROWS);

      await primary.kill();
      await untilLogged(ahead, AGENT.synchronousStandbysSet);
      ahead.thaw();
      await untilFailedOver(scenario);
      primary.restart();
    })));
