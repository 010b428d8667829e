/**
 * Scenarios for `members_test.ts`: what operators do to a running cluster. They run in order on one three-node cluster,
 * and each name completes "no acknowledged row is lost when".
 *
 * Each scenario runs while clients insert rows (`ledger`), and fails if an acknowledged row is lost. `before` is the
 * primary and the epoch at its start. A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()`
 * ends both like a power loss, and `restart()` starts the agent again. An epoch is the term of one primary:
 * `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertMatch, assertNotEquals } from "@std/assert";
import { normalNice, present, readProcessStat } from "../../../base/mod.ts";
import { type NodeClientResult, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, processesNaming } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type FaultUnderLoad,
  type PgTestScenario,
  post,
  ROWS,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";

/** The nice value that the agent asks for. */
const RAISED_NICE = -19;

function assertOk(response: NodeClientResult<unknown>): void {
  assertEquals(response.kind, "ok", JSON.stringify(response));
}

async function put({ agent }: PgNode, path: string, body: unknown): Promise<void> {
  assertOk(await agent.client.request("PUT", path, body, { timeoutMs: CHANGE_TIMEOUT_MS }));
}

function setMaintenance(node: PgNode, body: { maintenance: boolean }): Promise<void> {
  return put(node, `/v1/nodes/${node.id}/maintenance`, body);
}

/** Sets a node's tags through the primary's API, because the node itself may be down. */
function setTags(primary: PgNode, node: PgNode, tags: unknown): Promise<void> {
  return put(primary, `/v1/nodes/${node.id}/tags`, tags);
}

/** Waits until a commit needs any one of exactly these standbys, and no change of that is in progress. */
async function untilSynchronousStandbys(cluster: PgCluster, standbys: readonly PgNode[]): Promise<void> {
  const ids = standbys.map(({ id }) => id).toSorted((a, b) => a - b);
  await until(async () => {
    const { sync } = await cluster.view();
    const { sync_rules } = await cluster.explain();
    assertEquals(sync?.standbys, ids);
    assertEquals(sync?.required, 1);
    // During a change, the old and the new rule both apply.
    assertEquals(sync_rules.length, 1);
  }, { what: `commits need 1 of ${ids}` });
}

function failedWrites({ ledger }: FaultUnderLoad): unknown[] {
  return ledger.rows().filter(({ outcome }) => outcome !== "acknowledged");
}

function mayRaisePriority({ agent }: PgNode): boolean {
  return !agent.output().includes("code=priority_not_raised");
}

/** Returns the distinct nice values of PostgreSQL and of the agent's helper processes. */
function niceValuesOfChildren(node: PgNode): Set<number> {
  const helpers = processesNaming(node.dataDir).filter((pid) => pid !== node.agent.process().pid);
  assertGreater(helpers.length, 0);
  // A backend may have ended since it was listed.
  return new Set([...node.processes(), ...helpers].flatMap((pid) => readProcessStat(pid)?.nice ?? []));
}

/** Sends SIGTERM to a node's agent, and expects a clean exit. */
async function stopAgent({ agent }: PgNode): Promise<void> {
  const exitCode = await agent.terminate();
  assertEquals(exitCode, 0);
}

async function startAgent(node: PgNode): Promise<void> {
  node.restart();
  await node.agent.ready();
}

async function assertCannotBePromoted(node: PgNode): Promise<void> {
  const response = await post(node, "/v1/switchover", { target: node.id });
  assert(response.kind !== "ok");
  assertMatch(response.detail, /maintenance/);
}

/** Asserts that a standby confirms commits, by taking the only other standby down for a while. */
async function assertConfirmsCommits({ cluster, ledger }: FaultUnderLoad, standby: PgNode): Promise<void> {
  const otherStandby = present((await cluster.standbys()).find((node) => node !== standby), "another standby");
  await otherStandby.kill();
  await ledger.untilAcknowledged(ROWS);
  otherStandby.restart();
  await cluster.settled();
}

/** What operators do to a running cluster. */
export const MAINTENANCE_SCENARIOS: readonly PgTestScenario[] = [
  ["the agent raises its own priority, if permitted", ({ before: { primary } }) => {
    const { nice } = present(readProcessStat(primary.agent.process().pid), "the agent");

    assertEquals(nice, mayRaisePriority(primary) ? RAISED_NICE : 0);
    return Promise.resolve();
  }],
  ["the agent's child processes run at normal priority", ({ before: { primary } }) => {
    const niceValues = niceValuesOfChildren(primary);

    assertEquals(niceValues, new Set([mayRaisePriority(primary) ? 0 : normalNice()]));
    return Promise.resolve();
  }],
  ["agents restart without disturbing PostgreSQL", async (scenario) => {
    const { cluster, ledger, before } = scenario;
    const postmasters = cluster.nodes.map((node) => node.postmaster());

    await stopAgent(before.primary);
    await ledger.untilAcknowledged(ROWS);
    await startAgent(before.primary);
    const standby = present((await cluster.standbys())[0], "a standby");
    await stopAgent(standby);
    await startAgent(standby);

    const after = await cluster.settled();
    await ledger.untilAcknowledged(ROWS);
    assertEquals(after.primary.id, before.primary.id);
    assertEquals(after.epoch, before.epoch);
    assertEquals(cluster.nodes.map((node) => node.postmaster()), postmasters);
    assertEquals(failedWrites(scenario), []);
  }],
  ["every node reloads PostgreSQL without failing a write", async (scenario) => {
    const { cluster, ledger } = scenario;

    for (const node of cluster.nodes) {
      assertOk(await post(node, `/v1/nodes/${node.id}/reload`, {}));
      await until(() => assertMatch(node.agent.output(), /code=operator_task_started task=reload/), {
        what: `node ${node.id} is reloaded`,
      });
    }

    await ledger.untilAcknowledged(ROWS);
    assertEquals(failedWrites(scenario), []);
  }],
  ["maintenance turns the primary into a synchronous standby that cannot be promoted", async (scenario) => {
    const { cluster, before: { primary: maintained, epoch } } = scenario;

    await setMaintenance(maintained, { maintenance: true });

    const { primary } = await cluster.untilWritable(epoch);
    assertNotEquals(primary.id, maintained.id);
    await cluster.settled();
    await assertCannotBePromoted(maintained);
    await assertConfirmsCommits(scenario, maintained);

    await setMaintenance(maintained, { maintenance: false });
  }],
  ["commits do not wait for a standby while it is tagged nosync", async ({ cluster, ledger, before: { primary } }) => {
    const [tagged, other] = await cluster.standbys();
    assert(tagged && other);

    await setTags(primary, tagged, { nosync: true });

    await untilSynchronousStandbys(cluster, [other]);
    await tagged.kill();
    await ledger.untilAcknowledged(ROWS);

    tagged.restart();
    await setTags(primary, tagged, { nosync: false });

    await untilSynchronousStandbys(cluster, [tagged, other]);
  }],
  ["a switchover goes to the standby with the highest failover_priority", async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const preferred = present((await cluster.standbys())[0], "a standby");
    await setTags(primary, preferred, { failover_priority: 200 });
    await cluster.settled();

    // In a switchover both standbys receive all WAL, so neither wins by being ahead.
    assertOk(await post(primary, "/v1/switchover", {}));

    const next = await untilFailedOver(scenario);
    assertEquals(next.primary.id, preferred.id);
  }],
];
