import { assert, assertEquals, assertMatch } from "@std/assert";
import { readProcessStat } from "../../../base/mod.ts";
import { symptomsOf } from "../../../server/health/findings/symptoms.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { checkLedger, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertSound } from "../../kits/postgres/scenario_kit.ts";
import { Pods, startBusyClients } from "./pods.ts";

const CORES = 0.15;
const BUSY_BACKENDS = 30;
const ROWS = 30;
const TIMEOUT_MS = 240_000;

const IS_POSSIBLE = await Pods.make().then(async (pods) => (await pods?.[Symbol.asyncDispose](), pods !== null));

Deno.test({
  name: "pods that starve at their CPU limit keep their primary, say so, and replace a frozen one (needs cgroups)",
  ignore: !IS_POSSIBLE,
}, async () => {
  await using pods = await Pods.make();
  assert(pods);
  // A pod may not raise its priority.
  await withPgCluster({ command: pods.command, flags: { "node-nice": "0" }, areServices: true }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await cluster.standbys();
    assert(standby);
    await cluster.lead(primary.agent);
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
      await until(() => load.busy() === BUSY_BACKENDS || null, { what: "all are busy", timeoutMs: TIMEOUT_MS });
      await ledger.untilAcknowledged(ROWS, TIMEOUT_MS);
      const { text } = await until(async () => {
        const { findings } = okValue(await standby.agent.client.request("GET", "/v1/cluster")) as ClusterJson;
        return symptomsOf(findings).find((one) => one.code === "cpu" && one.member_id === primary.id) ?? null;
      }, { what: "the status names the cause" });
      assertMatch(text, /CPU limit \(throttled at 0.15 cores/);
      assertEquals((await cluster.opened()).epoch, epoch);

      primary.freeze();
      await cluster.opened(epoch, TIMEOUT_MS);
      await primary.kill();
      await ledger.untilAcknowledged(2, TIMEOUT_MS);
      assertEquals((await cluster.opened()).epoch, epoch + 1);
    }
    primary.restart();
    assertSound(await checkLedger(cluster, ledger));
  });
});
