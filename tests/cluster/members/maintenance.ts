import { assert, assertEquals, assertMatch } from "@std/assert";
import { normalNice, present, readProcessStat } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, processesNaming } from "../../kits/postgres/mod.ts";
import {
  CHANGE_TIMEOUT_MS,
  type FaultUnderLoad,
  type PgTestScenario,
  post,
  ROWS,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";

async function put({ agent }: PgNode, path: string, body: unknown): Promise<void> {
  const options = { timeoutMs: CHANGE_TIMEOUT_MS };
  const answer = await agent.client.request("PUT", path, body, options);
  assert(answer.kind === "ok", JSON.stringify(answer));
}

function setTags(through: PgNode, node: PgNode, tags: unknown): Promise<void> {
  return put(through, `/v1/nodes/${node.id}/tags`, tags);
}

/** Waits until commits need `required` of exactly these standbys, and no change of that is in progress. */
async function untilSynchronousStandbys(
  cluster: PgCluster,
  standbys: readonly PgNode[],
  required: number,
): Promise<void> {
  const ids = standbys.map(({ id }) => id).toSorted((a, b) => a - b);
  await until(async () => {
    const { sync } = await cluster.view();
    const { sync_rules } = await cluster.explain();
    const hasStandbys = JSON.stringify(sync?.standbys) === JSON.stringify(ids);
    return (sync_rules.length === 1 && sync?.required === required && hasStandbys) || null;
  }, { what: `commits need ${required} of ${ids}` });
}

function failedRows({ ledger }: FaultUnderLoad): unknown[] {
  return ledger.rows().filter(({ outcome }) => outcome !== "acknowledged");
}

function niceOf(pid: number): number {
  return present(readProcessStat(pid), `process ${pid}`).nice;
}

/** What operators do to a running cluster. */
export const MAINTENANCE_SCENARIOS: readonly PgTestScenario[] = [
  [
    "the agent raises its own priority if permitted, and its child processes do not inherit it",
    ({ before: { primary } }) => {
      const { agent, dataDir } = primary;
      const nice = niceOf(agent.process().pid);
      const lacksPermission = /code=priority_not_raised/.test(agent.output());
      assertEquals([nice, lacksPermission], lacksPermission ? [0, true] : [-19, false]);

      const helpers = processesNaming(dataDir).filter((pid) => pid !== agent.process().pid);
      assert(helpers.length > 0);
      // A backend may have ended since it was listed.
      const childNiceValues = [...primary.processes(), ...helpers].flatMap((pid) => readProcessStat(pid)?.nice ?? []);
      assertEquals(new Set(childNiceValues), new Set([lacksPermission ? normalNice() : 0]));
      return Promise.resolve();
    },
  ],
  [
    "agents are restarted, while PostgreSQL keeps running and no write fails",
    async (scenario) => {
      const { cluster, ledger, before: { primary, epoch } } = scenario;
      const postmasters = cluster.nodes.map((node) => node.postmaster());

      assertEquals(await primary.agent.terminate(), 0);
      await ledger.untilAcknowledged(ROWS);
      primary.restart();
      await primary.agent.ready();

      const [standby] = await cluster.standbys();
      assert(standby);
      assertEquals(await standby.agent.terminate(), 0);
      standby.restart();
      await standby.agent.ready();

      const after = await cluster.settled();
      await ledger.untilAcknowledged(ROWS);
      assertEquals([after.primary.id, after.epoch], [primary.id, epoch]);
      assertEquals(cluster.nodes.map((node) => node.postmaster()), postmasters);
      assertEquals(failedRows(scenario), []);
    },
  ],
  ["every node reloads PostgreSQL, and no write fails", async (scenario) => {
    const { cluster, ledger } = scenario;
    for (const node of cluster.nodes) {
      const answer = await post(node, `/v1/nodes/${node.id}/reload`, {});
      assert(answer.kind === "ok", JSON.stringify(answer));
      await until(() => /code=operator_task_started task=reload/.test(node.agent.output()) || null, {
        what: `node ${node.id} is reloaded`,
      });
    }

    await ledger.untilAcknowledged(ROWS);
    assertEquals(failedRows(scenario), []);
  }],
  [
    "a primary in maintenance switches over and cannot be promoted, but still acknowledges commits",
    async (scenario) => {
      const { cluster, ledger, before: { primary, epoch } } = scenario;
      const maintenancePath = `/v1/nodes/${primary.id}/maintenance`;

      await put(primary, maintenancePath, { maintenance: true });
      const next = await cluster.untilWritable(epoch);
      assert(next.primary !== primary);
      await cluster.settled();

      const refused = await post(primary, "/v1/switchover", { target: primary.id });
      assert(refused.kind !== "ok");
      assertMatch(refused.detail, /maintenance/);

      // Without the third node, commits depend on the node in maintenance.
      const third = cluster.nodes.find((node) => node !== primary && node !== next.primary);
      assert(third);
      await third.kill();
      await ledger.untilAcknowledged(ROWS);

      third.restart();
      await cluster.settled();
      await put(primary, maintenancePath, { maintenance: false });
    },
  ],
  [
    "nosync excludes a synchronous standby, and failover_priority decides between equal candidates",
    async (scenario) => {
      const { cluster, ledger, before: { primary } } = scenario;
      const [first, second] = await cluster.standbys();
      assert(first && second);

      await setTags(primary, first, { nosync: true });
      await untilSynchronousStandbys(cluster, [second], 1);
      await first.kill();
      await ledger.untilAcknowledged(ROWS);

      first.restart();
      await setTags(primary, first, { nosync: false, failover_priority: 200 });
      await untilSynchronousStandbys(cluster, [first, second], 1);
      await cluster.settled();

      // In a switchover both standbys receive all WAL, so only the priority tells them apart.
      const answer = await post(primary, "/v1/switchover", {});
      assert(answer.kind === "ok", JSON.stringify(answer));
      const next = await untilFailedOver(scenario);
      assertEquals(next.primary.id, first.id);
    },
  ],
];
