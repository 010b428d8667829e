// A standalone router is a proxy outside the cluster, which polls the nodes with a token. A switchover waits until each
// router has paused its sessions. Here a simulated router never does. The steps follow one switchover, in order.

import { assertEquals, assertStringIncludes } from "@std/assert";
import type { FindingJson } from "../../../server/status/finding_schemas.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";

/** The longest wait that the API lets a router request. */
const MAX_PATIENCE_MS = 231_000;

/** The body of the router's polls. Only `report` matters; the other fields are required. */
const STUCK_POLL = {
  router: "stuck",
  levels: { min: 1, max: 1000 },
  sequence: 1,
  version: "",
  confirm: false,
  follows: false,
  answers: [],
  // With `stop: null` it never acknowledges that the primary is about to stop.
  report: { stop: null, stage: "holding", patienceMs: MAX_PATIENCE_MS },
};

/** Polls a node once as the stuck router, and returns whether the node has accepted that. */
async function pollAsStuckRouter({ agent }: PgNode, token: string): Promise<boolean> {
  using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authorityFileOf(agent))] });
  const response = await fetch(`https://${agent.api}/v1/routers/poll`, {
    client,
    method: "POST",
    headers: { authorization: `Bearer ${token}` },
    body: JSON.stringify(STUCK_POLL),
  });
  await response.body?.cancel();
  return response.status === 200;
}

/** Returns the findings (warnings) of `ctl health` about routers that delay an operation. */
async function delayFindingsOf(cluster: PgCluster): Promise<FindingJson[]> {
  const { findings }: ClusterJson = JSON.parse((await tryCtl(cluster, "health --json")).out);
  return findings.filter(({ code }) => code === "router_delay");
}

Deno.test("a standalone router that delays a switchover", (t) =>
  withSessionCluster({}, async (cluster) => {
    // The epoch grows by one with each change of primary.
    const { primary, epoch } = await cluster.settled();
    const { token } = JSON.parse(await runCtl(cluster, "token create stuck --permission route --json"));
    await untilTrue("the token is accepted", () => pollAsStuckRouter(primary, token));
    // Not awaited: it stays blocked until the second step.
    const switchover = tryCtl(cluster, "switchover --yes");

    await runSteps(t, cluster, [
      ["is reported with its address and its token's name", async () => {
        // The status names the router once the switchover has waited for 10 seconds.
        const findings = await until(async () => {
          // The cluster waits only for a router that keeps polling.
          await pollAsStuckRouter(primary, token);
          const found = await delayFindingsOf(cluster);
          return found.length > 0 ? found : null;
        }, { what: "a finding names the router" });

        assertEquals(findings.length, 1);
        assertStringIncludes(JSON.stringify(findings), "127.0.0.1 (token stuck)");
      }],

      ["lets the switchover complete once its token is revoked", async () => {
        await runCtl(cluster, "token revoke stuck --yes");
        await switchover;

        assertEquals((await cluster.settled()).epoch, epoch + 1);
      }],

      ["is no longer reported afterwards", async () => {
        await untilTrue("the finding is cleared", async () => (await delayFindingsOf(cluster)).length === 0);
      }],
    ]);
  }));
