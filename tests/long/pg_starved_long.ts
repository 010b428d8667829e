import { assertEquals } from "@std/assert";
import { startProcess } from "../../testing/nodes/mod.ts";
import { okValue } from "../../testing/nodes/node_kit.ts";
import { withPgCluster } from "../../testing/postgres/mod.ts";
import { post, underLoad } from "../../testing/postgres/scenario_kit.ts";

/** A load of 15 on two cores. */
const BUSY_LOOPS = Math.ceil(7.5 * navigator.hardwareConcurrency);
const SWITCHOVERS = 5;
const ROWS_BETWEEN = 500;

Deno.test("a starved machine causes no failover and no failed switchover", () =>
  // The agents get no priority over the load, as in a container without SYS_NICE.
  withPgCluster(
    { flags: { "node-nice": "0" }, areServices: true },
    (cluster) =>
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
        const changes = (await cluster.history()).slice(0, -1);
        assertEquals(
          changes.map(({ kind, from, to }) => [kind, from !== to]),
          Array.from({ length: SWITCHOVERS }, () => ["switchover", true]),
        );
      }),
  ));
