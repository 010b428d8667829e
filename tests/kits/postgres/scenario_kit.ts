import { assert, assertEquals, assertMatch } from "@std/assert";
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { type NodeClientResult, okValue, until } from "../nodes/mod.ts";
import { needing } from "../programs.ts";
import { type PgCluster, type PgClusterOptions, type PrimaryEpoch, withPgCluster } from "./cluster.ts";
import { type Ledger, startLedger } from "./ledger.ts";
import type { PgNode } from "./node.ts";
import { checkLedger, type LedgerVerdict } from "./verdict.ts";

/** The context of a fault scenario: a cluster under write load. */
export interface FaultUnderLoad {
  readonly cluster: PgCluster;
  readonly ledger: Ledger;
  /** The primary and its epoch before the fault. */
  readonly before: PrimaryEpoch;
}

/** The API responds to a switchover or failover request only when the change has finished. */
export const CHANGE_TIMEOUT_MS = 90_000;

/** Sends a POST request with a timeout long enough for a change of primary. */
export async function post({ agent }: PgNode, path: string, body: unknown): Promise<NodeClientResult<unknown>> {
  return await agent.client.request("POST", path, body, { timeoutMs: CHANGE_TIMEOUT_MS });
}

/** The number of rows that must be acknowledged before and after a fault. */
export const ROWS = 12;
/** The pause of each writer. Where a crash must hit commits in flight, it is short. */
const EVERY_MS = { light: 60, heavy: 8 } as const;

/** How hard clients write. */
export type WriteLoad = keyof typeof EVERY_MS;

/** Injects faults under write load, then asserts that no acknowledged row is lost. */
export async function underLoad(
  cluster: PgCluster,
  run: (scenario: FaultUnderLoad) => Promise<void>,
  load: WriteLoad = "heavy",
): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("truncate ledger");
  await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: EVERY_MS[load] });
  await ledger.untilAcknowledged(ROWS);
  await run({ cluster, ledger, before: await cluster.settled() });
  await ledger.untilAcknowledged(ROWS);
  assertLedgerIntact(await checkLedger(cluster, ledger));
}

/** Asserts that the ledger check found no problem and that exactly one server accepts writes. */
export function assertLedgerIntact({ primaries, ...faults }: LedgerVerdict): void {
  assertEquals(faults, { lost: [], twice: [], strange: [], differing: [] });
  assertEquals(primaries.length, 1);
}

/** Waits until the primary of a later epoch is open and acknowledges rows. */
export async function untilFailedOver({ cluster, ledger, before }: FaultUnderLoad): Promise<PrimaryEpoch> {
  const next = await cluster.untilWritable(before.epoch);
  await ledger.untilAcknowledged(ROWS);
  return next;
}

/** A scenario: the guarantee under test, and a function that injects the faults. */
export type PgTestScenario = readonly [
  name: string,
  run: (scenario: FaultUnderLoad) => Promise<void>,
  ...needs: string[],
];

/** A promise, a function that checks it on a running cluster, and the programs that the function needs. */
export type ClusterStep = readonly [name: string, run: (cluster: PgCluster) => Promise<unknown>, ...needs: string[]];

/** With these flags a busy machine does not change the leader or the primary. A crash is still noticed at once. */
export const LONG_TIMEOUT_FLAGS: Readonly<Record<string, string>> = {
  "raft-election-timeout": "3s",
  "raft-heartbeat-interval": "300",
};

/** Runs steps in order on one cluster. Stops at the first failure, because the rest would start from a broken state. */
export async function runSteps(t: Deno.TestContext, cluster: PgCluster, steps: readonly ClusterStep[]): Promise<void> {
  for (const [title, run, ...needs] of steps) {
    const { name, ignore } = needing(title, ...needs);
    const isOk = await t.step({ name, ignore, fn: async () => void await run(cluster) });
    if (!isOk && !ignore) throw new Error(`Not tried: what follows "${name}"`);
  }
}

/** Defines a test whose steps share one cluster. */
export function testOnCluster(name: string, options: PgClusterOptions, steps: readonly ClusterStep[]): void {
  const flags = { ...LONG_TIMEOUT_FLAGS, ...options.flags };
  Deno.test(name, (t) => withPgCluster({ ...options, flags }, (cluster) => runSteps(t, cluster, steps)));
}

/** Makes steps that run each scenario under write load, and check that no acknowledged row is lost. */
export function stepsUnderLoad(scenarios: readonly PgTestScenario[], load: WriteLoad = "light"): ClusterStep[] {
  return scenarios.map(([name, run, ...needs]) => [name, (cluster) => underLoad(cluster, run, load), ...needs]);
}

/** Runs scenarios in order on one cluster. */
export function runScenarios(
  t: Deno.TestContext,
  cluster: PgCluster,
  scenarios: readonly PgTestScenario[],
): Promise<void> {
  return runSteps(t, cluster, stepsUnderLoad(scenarios, "heavy"));
}

/** Requests a member task and waits until it is done. */
export async function completeMemberTask(cluster: PgCluster, node: PgNode, kind: string): Promise<void> {
  const response = okValue(await post(node, `/v1/nodes/${node.id}/${kind}`, {}));
  const { task_number: number } = response as ResponseFrom<"POST /v1/nodes/:id/reload">;
  await until(async () => {
    const { members } = await node.agent.client.read<ClusterJson>("/v1/cluster");
    const asked = members.find(({ id }) => id === node.id)?.task;
    return asked?.number === number && asked.state === "done" || null;
  }, { what: `node ${node.id} has done its ${kind}`, timeoutMs: CHANGE_TIMEOUT_MS });
  await cluster.settled();
}

/** A member clones from a standby instead of the primary. */
export const CLONE_FROM_STANDBY: PgTestScenario = [
  "a copy is taken from a standby that is tagged for it",
  async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const [standby, source] = await cluster.standbys();
    assert(standby && source);
    const tag = (clonefrom: boolean): Promise<NodeClientResult<unknown>> =>
      primary.agent.client.request("PUT", `/v1/nodes/${source.id}/tags`, { clonefrom });
    assertEquals((await tag(true)).kind, "ok");
    await completeMemberTask(cluster, standby, "reinit");
    assertEquals((await tag(false)).kind, "ok");
    assertMatch(standby.agent.output(), AGENT.clonedFrom(source.id));
  },
];
