import { assert, assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { ejectCrashedPrimary } from "../../kits/postgres/eject_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";

const CHANGE_TIMEOUT_MS = 90_000;

/** R6: the survivor goes on alone, and says so. */
async function untilDegraded(cluster: PgCluster): Promise<void> {
  await until(async () => (await cluster.view()).sync?.degraded || null, { what: "the cluster is degraded" });
}

const SCENARIOS: readonly PgTestScenario[] = [
  [
    "the standby dies: the primary goes on alone, until the other is back",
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
    "the primary dies: the standby takes over and goes on alone",
    async (scenario) => {
      const { cluster, ledger, before } = scenario;
      await before.primary.kill();
      const next = await cluster.opened(before.epoch);
      assert(next.primary !== before.primary);
      await ledger.untilAcknowledged(ROWS);
      const said = next.primary.agent.process().output().length;
      before.primary.restart();
      await cluster.settled();
      // R20: its list was empty, so the names go in only where a commit was seen to wait.
      assertMatch(next.primary.agent.process().output().slice(said), /code=synchronous_commit_verified/);
    },
  ],
  [
    "the lone primary dies: nobody takes over, and it may come back",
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
        const seen = await standby.agent.client.request("POST", "/v1/failover", {}, { timeoutMs: CHANGE_TIMEOUT_MS });
        return seen.status === 0 || seen.status === 503 ? null : seen;
      }, { what: "the failover is answered" });
      assert(answer.kind !== "ok", "commits would be lost");
      assertMatch(answer.detail, /allow_data_loss/);
      primary.restart();
      const next = await cluster.opened(epoch);
      assertEquals(next.primary.id, primary.id);
    },
  ],
];

testOnCluster(
  "no acknowledged row is lost with two data members and a witness when",
  { size: 2, witness: true },
  [...stepsUnderLoad(SCENARIOS), ["all die, and the primary is ejected", ejectCrashedPrimary]],
);
