/**
 * What a database in use does to a cluster: locks, lag, much WAL and bad sectors.
 *
 * @module
 */
import { present, sendSignal } from "../../../base/mod.ts";
import { print } from "../base/print.ts";
import { until } from "../nodes/mod.ts";
import { type PgCluster, type PgClusterOptions, withPgCluster } from "./cluster.ts";
import type { Ledger } from "./ledger.ts";
import type { PgNode } from "./node.ts";
import { commandLineOf } from "./processes.ts";
import { type FaultUnderLoad, underLoad } from "./scenario_kit.ts";

/** The limit for a statement that writes much WAL, or that sleeps on purpose. */
export const LONG_STATEMENT_MS = 300_000;

/** Returns the first value of a statement. */
export async function valueOn(node: PgNode, sql: string): Promise<string> {
  return (await node.queryLocally(sql, LONG_STATEMENT_MS)).rows[0]?.[0] ?? "";
}

export async function walEndOf(primary: PgNode): Promise<number> {
  return Number(await valueOn(primary, "select pg_current_wal_flush_lsn() - '0/0'"));
}

/** Writes so much WAL without making the database larger, and then lets checkpoints remove what they may. */
export async function writeWal(primary: PgNode, megabytes: number): Promise<void> {
  using session = await primary.connect();
  for (let left = megabytes; left > 0; left -= 16) {
    await session.query(
      "select count(pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))) from generate_series(1, 16)",
      LONG_STATEMENT_MS,
    );
  }
  for (const _ of [1, 2]) await session.query("checkpoint", LONG_STATEMENT_MS);
}

/** Freezes the process with a title as soon as it is there, and returns its PID. */
export async function freezeProcessByTitle(node: PgNode, title: RegExp): Promise<number> {
  const pid = await until(() => node.processes().find((pid) => title.test(commandLineOf(pid))) ?? null, {
    what: `node ${node.id} has a process ${title}`,
    longestPauseMs: 1,
  });
  sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Waits until the leader gives one of these findings, and returns its text. */
export function untilFinding(cluster: PgCluster, code: RegExp): Promise<string> {
  return until(async () => (await cluster.explain()).explanations.find((one) => code.test(one.code))?.text ?? null, {
    what: `the leader finds ${code}`,
  });
}

/** Waits until a member reports a trouble, and returns it. */
export function untilStatusMessage(cluster: PgCluster, { id }: PgNode, pattern: RegExp): Promise<string> {
  return until(async () => {
    const trouble = (await cluster.view()).members.find((one) => one.id === id)?.status_message ?? "";
    return pattern.test(trouble) ? trouble : null;
  }, { what: `node ${id} reports ${pattern}` });
}

/** Returns the two standbys of a cluster of three. */
export async function bothStandbys(cluster: PgCluster): Promise<[PgNode, PgNode]> {
  const [a, b] = await cluster.standbys();
  return [present(a, "a standby"), present(b, "a second standby")];
}

/** Waits for writes, and prints how long there were none since a fault. The figure decides nothing. */
export async function reportDowntime(ledger: Ledger, sinceMs: number, what: string): Promise<void> {
  await ledger.untilAcknowledged(3);
  const ends = ledger.rows().filter(({ outcome, endMs }) => outcome === "acknowledged" && endMs > sinceMs).map((
    { endMs },
  ) => endMs);
  const gapMs = ends.reduce((longest, endMs, at) => Math.max(longest, endMs - (ends[at - 1] ?? sinceMs)), 0);
  print(`gap: ${what}: ${Math.round(gapMs)} ms`);
}

/** Defines a test of a cluster with the default timeouts, under write load. No acknowledged row may be lost. */
export function testUnderLoad(
  name: string,
  options: PgClusterOptions,
  run: (scenario: FaultUnderLoad) => Promise<void>,
): void {
  Deno.test(name, () => withPgCluster(options, (cluster) => underLoad(cluster, run, "light")));
}
