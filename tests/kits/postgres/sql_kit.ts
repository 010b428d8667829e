import { assert, assertEquals } from "@std/assert";
import { until } from "../nodes/mod.ts";
import { type PgCluster, type PgClusterOptions, withPgCluster } from "./cluster.ts";
import type { PgNode } from "./node.ts";
import { connectPostgres, type WireConnection, WireError } from "./wire.ts";

/** The result of a statement: its rows, or its error code and message. */
export type SqlTestResult = { readonly rows: readonly (readonly (string | null)[])[] } | {
  readonly code: string;
  readonly text: string;
};

let keptSessions: Map<string, WireConnection> | null = null;

/** Has a step with hundreds of statements, one after the other, log in only once on each node. */
export function inKeptSessions(step: (cluster: PgCluster) => Promise<void>): (cluster: PgCluster) => Promise<void> {
  return async (cluster) => {
    const sessions = keptSessions = new Map<string, WireConnection>();
    try {
      await step(cluster);
    } finally {
      keptSessions = null;
      for (const session of sessions.values()) session[Symbol.dispose]();
    }
  };
}

/** Runs a statement on a node, optionally as another role. */
export async function trySql(node: PgNode, sql: string, { role, before, database, timeoutMs = 15_000 }: {
  readonly role?: string;
  /** A separate statement to run first. */
  readonly before?: string;
  readonly database?: string;
  readonly timeoutMs?: number;
} = {}): Promise<SqlTestResult> {
  const key = `${node.id} ${database}`;
  const connection = keptSessions?.get(key) ??
    await connectPostgres({
      address: { host: "127.0.0.1", port: node.port },
      ...database === undefined ? {} : { database },
    });
  keptSessions?.set(key, connection);
  using _own = keptSessions === null ? connection : null;
  try {
    if (keptSessions !== null) await connection.query("reset role; reset all");
    if (before !== undefined) await connection.query(before);
    if (role !== undefined) await connection.query(`set role ${role}`);
    return { rows: (await connection.query(sql, timeoutMs)).rows };
  } catch (error) {
    if (!(error instanceof WireError)) throw error;
    return { code: error.code, text: error.message };
  }
}

/** Returns the rows of a statement, or throws if it fails. */
export async function rowsOf(
  node: PgNode,
  sql: string,
  options: Parameters<typeof trySql>[2] = {},
): Promise<readonly (readonly (string | null)[])[]> {
  const outcome = await trySql(node, sql, options);
  if ("rows" in outcome) return outcome.rows;
  throw new Error(`${sql}: ${outcome.code} ${outcome.text}`);
}

/** Returns the first column of a statement's first row. */
export async function sqlValue(
  node: PgNode,
  sql: string,
  options: Parameters<typeof trySql>[2] = {},
): Promise<string | null> {
  return (await rowsOf(node, sql, options))[0]?.[0] ?? null;
}

/** Asserts that a statement fails with this SQLSTATE. Returns the message. */
export async function assertFails(
  node: PgNode,
  sql: string,
  code: string,
  options: Parameters<typeof trySql>[2] = {},
): Promise<string> {
  const outcome = await trySql(node, sql, options);
  assert("code" in outcome, `${sql} did not fail`);
  assertEquals([outcome.code, sql], [code, sql], outcome.text);
  return outcome.text;
}

/** Runs a function against a cluster with the extension. */
export async function withSqlCluster(
  options: PgClusterOptions,
  run: (cluster: PgCluster) => Promise<void>,
): Promise<void> {
  await withPgCluster({ ...options, extension: true }, async (cluster) => {
    await untilInstalled(cluster);
    await run(cluster);
  });
}

/** Waits until the extension is available on all nodes. */
export async function untilInstalled(cluster: PgCluster): Promise<void> {
  for (const node of cluster.nodes) {
    await until(async () => await sqlValue(node, "select pgraft_test()") === "t" || null, {
      what: `node ${node.id} has the extension`,
    });
  }
}

/**
 * Waits until an agent has read PostgreSQL's configuration files for the first time since it started. Their initial
 * values may be older than the cluster's, so only later edits count as change requests.
 */
export async function untilSettingsRead(node: PgNode): Promise<void> {
  const sql = "select file_setting is not null from pgraft.settings " + "where name = 'pgraft.election_timeout'";
  await until(async () => await sqlValue(node, sql) === "t" || null, {
    what: `node ${node.id} has read its server's files`,
  });
}

/** Returns the Raft leader and one follower. */
export async function leaderAndOther(cluster: PgCluster): Promise<{ readonly leader: PgNode; readonly other: PgNode }> {
  const { leader_id: id } = await cluster.view();
  const leader = cluster.node(id);
  const other = cluster.nodes.find((one) => one !== leader);
  assert(other);
  return { leader, other };
}
