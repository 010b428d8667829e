/**
 * Tests nodes that share a tight CPU quota with busy PostgreSQL backends, as in a Kubernetes pod.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { readProcessStat } from "../../../base/mod.ts";
import { symptomsOf } from "../../../server/health/findings/symptoms.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { checkLedger, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact } from "../../kits/postgres/scenario_kit.ts";
import { Pods, startBusyClients } from "./pods.ts";

const CORES = 0.15;
const BUSY_BACKENDS = 30;
const ROWS = 30;
const TIMEOUT_MS = 240_000;

async function canCreateCgroups(): Promise<boolean> {
  await using pods = await Pods.make();
  return pods !== null;
}

Deno.test({
  name: "CPU throttling is reported and causes no failover, but a frozen primary is still replaced (needs cgroups)",
  ignore: !await canCreateCgroups(),
}, async () => {
  await using pods = await Pods.make();
  assert(pods);

  // A pod may not raise its priority.
  await withPgCluster({ command: pods.command, flags: { "node-nice": "0" }, areServices: true }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await cluster.standbys();
    assert(standby);
    await cluster.transferLeadership(primary.agent);
    // PostgreSQL runs at the lowest priority instead, so that the agent still gets CPU time.
    assertEquals(new Set(primary.processes().flatMap((pid) => readProcessStat(pid)?.nice ?? [])), new Set([19]));

    await using ledger = startLedger({
      hosts: cluster.routers(),
      everyMs: 200,
      connectMs: 30_000,
      statementMs: 30_000,
    });
    await ledger.untilAcknowledged(ROWS);

    {
      pods.limit(CORES);
      await using load = startBusyClients(cluster, BUSY_BACKENDS);
      using stack = new DisposableStack();
      stack.defer(() => pods.limit(0.5));
      await until(() => load.busy() === BUSY_BACKENDS || null, {
        what: "all backends are busy",
        timeoutMs: TIMEOUT_MS,
      });
      await ledger.untilAcknowledged(ROWS, TIMEOUT_MS);

      const { text } = await until(async () => {
        const { findings } = okValue(await standby.agent.client.request("GET", "/v1/cluster")) as ClusterJson;
        return symptomsOf(findings).find((symptom) => symptom.code === "cpu" && symptom.member_id === primary.id) ??
          null;
      }, { what: "the status names the cause" });
      assertMatch(text, /CPU limit \(throttled at 0.15 cores/);
      assertEquals((await cluster.untilWritable()).epoch, epoch);

      primary.freeze();
      await cluster.untilWritable(epoch, TIMEOUT_MS);
      await primary.kill();
      await ledger.untilAcknowledged(2, TIMEOUT_MS);
      assertEquals((await cluster.untilWritable()).epoch, epoch + 1);
    }

    primary.restart();
    assertLedgerIntact(await checkLedger(cluster, ledger));
  });
});
