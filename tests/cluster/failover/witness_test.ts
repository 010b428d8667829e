/**
 * Tests two database nodes with a witness, which votes in Raft but runs no PostgreSQL. Each scenario runs under write
 * load, and is followed by a check that no acknowledged row is lost.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { ejectCrashedPrimary } from "../../kits/postgres/eject_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";

const CHANGE_TIMEOUT_MS = 90_000;

/** Waits until the cluster reports that the primary commits without a synchronous standby (R6). */
async function untilDegraded(cluster: PgCluster): Promise<void> {
  await until(async () => (await cluster.view()).sync?.degraded || null, { what: "the cluster is degraded" });
}

const SCENARIOS: readonly PgTestScenario[] = [
  [
    "the standby dies, and the primary continues alone until it returns",
    async (scenario) => {
      const { cluster, ledger, before } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);

      await standby.kill();
      await untilDegraded(cluster);
      await ledger.untilAcknowledged(ROWS);

      standby.restart();
      const after = await cluster.settled();
      assertEquals([after.primary.id, after.epoch], [before.primary.id, before.epoch]);
      assertEquals((await cluster.view()).sync?.degraded, false);
    },
  ],
  [
    "the primary dies, and the standby takes over alone",
    async (scenario) => {
      const { cluster, ledger, before } = scenario;
      await before.primary.kill();
      const next = await cluster.untilWritable(before.epoch);
      assert(next.primary !== before.primary);
      await ledger.untilAcknowledged(ROWS);

      const logOffset = next.primary.agent.process().output().length;
      before.primary.restart();
      await cluster.settled();
      // R20: the list of synchronous standbys was empty, so the node verifies that commits wait again.
      assertMatch(next.primary.agent.process().output().slice(logOffset), /code=synchronous_commit_verified/);
    },
  ],
  [
    "the degraded primary dies, and the stale standby is not promoted",
    async (scenario) => {
      const { cluster, ledger, before: { primary, epoch } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);
      await standby.kill();
      await untilDegraded(cluster);
      await ledger.untilAcknowledged(ROWS);

      await primary.kill();
      standby.restart();
      await standby.agent.ready();

      const answer = await until(async () => {
        const response = await standby.agent.client.request("POST", "/v1/failover", {}, {
          timeoutMs: CHANGE_TIMEOUT_MS,
        });
        // Status 0 means that there was no response.
        return response.status === 0 || response.status === 503 ? null : response;
      }, { what: "the failover is answered" });
      assert(answer.kind !== "ok", "commits would be lost");
      assertMatch(answer.detail, /allow_data_loss/);

      primary.restart();
      const next = await cluster.untilWritable(epoch);
      assertEquals(next.primary.id, primary.id);
    },
  ],
];

testOnCluster(
  "no acknowledged row is lost with two database nodes and a witness when",
  { size: 2, witness: true },
  [...stepsUnderLoad(SCENARIOS), ["all nodes die, and the primary is ejected", ejectCrashedPrimary]],
);
