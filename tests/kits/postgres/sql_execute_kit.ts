import { assertEquals } from "@std/assert";
import { until } from "../nodes/mod.ts";
import type { PgCluster } from "./cluster.ts";
import type { PgNode } from "./node.ts";
import { rowsOf, sqlValue } from "./sql_kit.ts";

/** The timeout for an operation to execute, including failovers. */
const RUN_TIMEOUT_MS = 60_000;

/** The timeout of one request. */
const TRY_TIMEOUT_MS = 5000;
/** The number of concurrent clients. */
const SUBMITTERS = 4;

/** A submitted operation: its number and its Raft log index. */
export interface Submitted {
  readonly number: number;
  readonly index: number;
}

/** Clients that continuously submit operations to random nodes. */
export interface Submitting {
  /** The operations accepted so far. */
  readonly submitted: readonly Submitted[];
  /** Waits until `count` more operations are accepted. */
  untilTaken(count: number): Promise<void>;
  stop(): Promise<void>;
}

interface Answer {
  readonly raft_index?: number;
}

/** Starts submitting inserts of 1, 2, 3, … Each is retried with the same idempotency key until a node accepts it. */
export function startSubmitting(cluster: PgCluster, prefix: string): Submitting {
  const submitted: Submitted[] = [];
  let isStopping = false;

  async function submit(number: number): Promise<void> {
    const body = { sql: `insert into run_once values (${number})`, kind: "wal_entry" };
    const idempotencyKey = `${prefix}-${number}`;
    const index = await until(async () => {
      const nodes = cluster.cluster.up();
      const node = nodes[Math.floor(Math.random() * nodes.length)];
      const answer = await node?.client.request("POST", "/v1/sql", body, { idempotencyKey, timeoutMs: TRY_TIMEOUT_MS });
      if (answer?.kind !== "ok") return null;
      return (answer.value as Answer).raft_index ?? null;
    }, { what: `operation ${number} is taken`, timeoutMs: RUN_TIMEOUT_MS });
    submitted.push({ number, index });
  }

  let last = 0;
  const working = Promise.all(Array.from({ length: SUBMITTERS }, async () => {
    while (!isStopping) await submit(++last);
  }));
  working.catch(() => {});
  return {
    submitted,
    untilTaken: async (count) => {
      const goal = submitted.length + count;
      await until(() => submitted.length >= goal || null, {
        what: `${count} more operations are taken`,
        timeoutMs: RUN_TIMEOUT_MS,
      });
    },
    stop: async () => {
      isStopping = true;
      await working;
    },
  };
}

/** Creates the table for the inserts. It has no unique key, so that duplicates are visible. */
export async function makeRunTable(primary: PgNode): Promise<void> {
  await rowsOf(primary, "create table run_once (n int, at bigserial)");
}

/** Asserts that every accepted operation ran exactly once, in order, and is reported as done. */
export async function assertRunOnce(cluster: PgCluster, submitting: Submitting): Promise<void> {
  const submitted = submitting.submitted.toSorted((a, b) => a.index - b.index);
  const last = submitted.at(-1);
  if (!last) throw new Error("Nothing was handed in");
  const { primary } = await cluster.settled();
  await until(
    async () => await sqlValue(primary, `select state from pgraft_execute_result(${last.index})`) === "done" || null,
    { what: "the last operation has run", timeoutMs: RUN_TIMEOUT_MS },
  );
  const rows = await rowsOf(primary, "select n from run_once order by at");
  assertEquals(rows.map(([n]) => Number(n)), submitted.map(({ number }) => number));
  const all = submitted.map(({ index }) => index).join(",");
  assertEquals(
    await rowsOf(
      primary,
      `select i, r.state, r.error from unnest(array[${all}]) as i, pgraft_execute_result(i) as r where r.state <> 'done'`,
      { timeoutMs: RUN_TIMEOUT_MS },
    ),
    [],
  );
  const indexes = await rowsOf(primary, "select raft_index from pgraft.applied_entries order by 1");
  const recorded = new Set(indexes.map(([index]) => Number(index)));
  assertEquals(submitted.filter(({ index }) => !recorded.has(index)), []);
}
