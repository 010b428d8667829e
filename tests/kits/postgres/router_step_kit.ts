// What the steps of the router's cluster tests have in common.

import { assert, assertEquals } from "@std/assert";
import { until, UNTIL_TIMEOUT_MS } from "../nodes/mod.ts";
import type { PgCluster, PgNode } from "./mod.ts";
import type { TestSession } from "./session_kit.ts";

/** Polls until a condition is true. An exception counts as false. */
export async function untilTrue(
  what: string,
  isTrue: () => boolean | Promise<boolean>,
  { timeoutMs = UNTIL_TIMEOUT_MS } = {},
): Promise<void> {
  await until(async () => await isTrue() || null, { what, timeoutMs });
}

/** Repeats a query on a node, as the superuser, until it returns true. */
export function untilSqlIsTrue(node: PgNode, sql: string): Promise<void> {
  return untilTrue(sql, async () => (await node.queryLocally(sql)).rows[0]?.[0] === "t");
}

/** Waits until exactly one backend of a node is in `pg_sleep()`. */
export function untilStatementSleeps(node: PgNode): Promise<void> {
  return untilSqlIsTrue(node, "select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'");
}

/** Returns the first standby. */
export async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  const [standby] = await cluster.standbys();
  assert(standby);
  return standby;
}

/** Returns the standbys of a cluster of three nodes. */
export async function bothStandbys(cluster: PgCluster): Promise<[PgNode, PgNode]> {
  const [first, second] = await cluster.standbys();
  assert(first && second);
  return [first, second];
}

/** Freezes PostgreSQL on all standbys until the result is disposed of, so that commits wait for them. */
export async function freezeStandbys(cluster: PgCluster): Promise<DisposableStack> {
  const frozen = new DisposableStack();
  for (const standby of await cluster.standbys()) {
    frozen.defer(() => standby.thaw());
    standby.freezePostgres();
  }
  return frozen;
}

/** Runs each action in a loop of its own until `event` has finished. Fails if the event or an action does. */
export async function repeatDuring(event: Promise<unknown>, ...actions: (() => Promise<unknown>)[]): Promise<void> {
  let isOver = false;
  const repeat = async (action: () => Promise<unknown>): Promise<void> => {
    while (!isOver) await action();
  };
  await Promise.all([event.finally(() => isOver = true), ...actions.map(repeat)]);
}

/** Returns the port of the PostgreSQL server that a session is on, which identifies its node. */
export async function serverPortOf(session: TestSession): Promise<number> {
  return Number(await session.value("select inet_server_port()"));
}

/** Asserts that a session works, and is on the current primary. */
export async function assertOnPrimary(cluster: PgCluster, session: TestSession): Promise<void> {
  const port = await serverPortOf(session);
  const { primary } = await cluster.settled();
  assertEquals(port, primary.port);
}
