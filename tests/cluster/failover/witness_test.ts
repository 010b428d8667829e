/**
 * Tests two database nodes with a witness, which votes in Raft but runs no PostgreSQL. While the only standby is down,
 * the cluster is degraded: the primary acknowledges commits alone.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary
 * of a later one, and `settled()` until all standbys stream. The scenarios share one cluster and run in order. Each
 * scenario runs while clients insert rows (`ledger`), and fails if an acknowledged row is lost. `before` is the primary
 * and the epoch at its start.
 *
 * Rules in docs/internals/rules.md: R6 lets only a cluster of two database nodes degrade, and R20 has a primary prove
 * that its standbys confirm commits.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { type NodeClientResult, until } from "../../kits/nodes/mod.ts";
import { ejectCrashedPrimary } from "../../kits/postgres/eject_kit.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type FaultUnderLoad,
  type PgTestScenario,
  ROWS,
  stepsUnderLoad,
  testOnCluster,
} from "../../kits/postgres/scenario_kit.ts";

/** Kills the standby, and waits until the primary acknowledges commits without it. Returns the standby. */
async function degrade({ cluster, ledger }: FaultUnderLoad): Promise<PgNode> {
  const standby = present((await cluster.standbys())[0], "a standby");
  await standby.kill();
  await until(async () => (await cluster.view()).sync?.degraded || null, { what: "the cluster is degraded" });
  await ledger.untilAcknowledged(ROWS);
  return standby;
}

/** Requests a failover until the API decides on it. Status 0 means no response, and 503 that it cannot decide yet. */
function requestFailover({ agent }: PgNode): Promise<NodeClientResult<unknown>> {
  return until(async () => {
    const response = await agent.client.request("POST", "/v1/failover", {}, { timeoutMs: CHANGE_TIMEOUT_MS });
    return response.status === 0 || response.status === 503 ? null : response;
  }, { what: "the failover is answered" });
}

const SCENARIOS: readonly PgTestScenario[] = [
  ["the primary continues alone until its dead standby returns", async (scenario) => {
    const { cluster, before } = scenario;
    const standby = await degrade(scenario);

    standby.restart();
    const after = await cluster.settled();

    assertEquals(after.primary.id, before.primary.id);
    assertEquals(after.epoch, before.epoch);
    const { sync } = await cluster.view();
    assertEquals(sync?.degraded, false);
  }],
  ["the standby takes over alone until the dead primary returns", async ({ cluster, ledger, before }) => {
    await before.primary.kill();
    const { primary: newPrimary } = await cluster.untilWritable(before.epoch);
    assertNotEquals(newPrimary.id, before.primary.id);
    await ledger.untilAcknowledged(ROWS);
    const logOffset = newPrimary.agent.process().output().length;

    before.primary.restart();
    await cluster.settled();

    // The new primary had no synchronous standby, so it must verify that commits wait for one again.
    const logSinceReturn = newPrimary.agent.process().output().slice(logOffset);
    assertMatch(logSinceReturn, /code=synchronous_commit_verified/);
  }],
  ["a stale standby waits for the dead primary instead of being promoted", async (scenario) => {
    const { cluster, before } = scenario;
    // The standby is stale because it misses the rows that the primary then commits alone.
    const staleStandby = await degrade(scenario);
    await before.primary.kill();
    staleStandby.restart();
    await staleStandby.agent.ready();

    const response = await requestFailover(staleStandby);

    assert(response.kind !== "ok", "commits would be lost");
    assertMatch(response.detail, /allow_data_loss/);

    before.primary.restart();

    const after = await cluster.untilWritable(before.epoch);
    assertEquals(after.primary.id, before.primary.id);
  }],
];

testOnCluster("with two database nodes and a witness", { size: 2, witness: true }, [
  ...stepsUnderLoad(SCENARIOS),
  // This step comes last, because `pgraft eject` turns the primary into a plain PostgreSQL.
  ["the primary can be ejected after all nodes have died", ejectCrashedPrimary],
]);
