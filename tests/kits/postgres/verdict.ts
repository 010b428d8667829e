import { until } from "../nodes/mod.ts";
import type { PgCluster } from "./cluster.ts";
import { type Ledger, LEDGER_TABLE, type LedgerRow } from "./ledger.ts";
import type { PgNode } from "./node.ts";
import type { WireResult } from "./wire.ts";

/** The result of a ledger check. On success, every list except `primaries` is empty. */
export interface LedgerVerdict {
  /** Acknowledged rows that are missing. */
  readonly lost: readonly LedgerRow[];
  /** Duplicated rows. */
  readonly twice: readonly string[];
  /** Rows that exist although their insert failed or was never sent. */
  readonly strange: readonly string[];
  /** Members whose table differs from the primary's. */
  readonly differing: readonly number[];
  /** Servers that take writes, the primary included. */
  readonly primaries: readonly number[];
}

/**
 * Waits until all standbys stream, then compares the primary's table with the ledger and with each standby's table.
 *
 * @param ledger The ledger, which this function stops.
 * @returns The discrepancies.
 */
export async function checkLedger(cluster: PgCluster, ledger: Ledger): Promise<LedgerVerdict> {
  await ledger.stop();
  const { primary } = await cluster.settled();
  const counts = new Map<string, number>();
  const { rows } = await primary.query(`select writer || '.' || number, count(*) from ${LEDGER_TABLE} group by 1`);
  for (const [name, count] of rows) counts.set(name ?? "", Number(count));
  const written = new Map(ledger.rows().map((row) => [`${row.writer}.${row.number}`, row]));
  const names = [...counts.keys()];
  const primaries: number[] = [];
  const differing: number[] = [];
  for (const node of cluster.nodes) {
    const answer = await untilServed(node);
    if (answer.rows[0]?.[0] === "f") primaries.push(node.id);
  }
  for (const node of cluster.nodes) {
    if (!await hasSameTable(cluster, primary.id, node.id)) {
      differing.push(node.id);
    }
  }
  return {
    lost: [...written].filter(([name, { outcome }]) => outcome === "acknowledged" && !counts.has(name)).map(([, row]) =>
      row
    ),
    twice: names.filter((name) => (counts.get(name) ?? 0) > 1),
    strange: names.filter((name) => (written.get(name)?.outcome ?? "failed") === "failed"),
    differing,
    primaries,
  };
}

/** A standby accepts clients only shortly after it starts streaming. */
async function untilServed(node: PgNode): Promise<WireResult> {
  return await until(() => node.query("select pg_is_in_recovery()"), { what: `node ${node.id} lets clients in` });
}

async function hasSameTable(cluster: PgCluster, primaryId: number, id: number): Promise<boolean> {
  if (id === primaryId) return true;
  const [primary, node] = [cluster.node(primaryId), cluster.node(id)];
  const end = await primary.query("select pg_current_wal_lsn()");
  const lsn = end.rows[0]?.[0] ?? "";
  await until(async () => {
    const sql = `select pg_last_wal_replay_lsn() >= '${lsn}'`;
    return (await node.query(sql)).rows[0]?.[0] === "t" || null;
  }, { what: `node ${id} has replayed ${lsn}` });
  const sql =
    `select count(*), md5(string_agg(writer || '.' || number, ',' order by writer, number)) from ${LEDGER_TABLE}`;
  const [one, other] = [await primary.query(sql), await node.query(sql)];
  return JSON.stringify(one.rows) === JSON.stringify(other.rows);
}
