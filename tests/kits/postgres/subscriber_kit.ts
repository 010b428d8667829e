import { assertEquals } from "@std/assert";
import { okValue, until } from "../nodes/mod.ts";
import { type PgCluster, withPgCluster } from "./cluster.ts";
import { type Ledger, LEDGER_TABLE, startLedger } from "./ledger.ts";
import type { PgNode } from "./node.ts";
import { CHANGE_TIMEOUT_MS, post, ROWS } from "./scenario_kit.ts";
import { TEST_PASSWORD } from "./wire.ts";

/** A cluster under write load, and another server that subscribes to its ledger. */
export interface Subscribed {
  readonly cluster: PgCluster;
  readonly ledger: Ledger;
  readonly subscriber: PgNode;
}

export interface Publisher {
  /** The version of PostgreSQL, which the subscriber runs too. */
  readonly major: number;
  readonly walLevel: "logical" | "replica";
}

/** The name of the publication, the subscription and its slot. */
export const SUBSCRIPTION = "orders";
/** Each node fetches and copies its PostgreSQL before it is ready. */
const FETCH_TIMEOUT_MS = 240_000;

/** A connection string for whichever of the loopback ports leads to the primary. */
export function sourceAt(ports: readonly number[]): string {
  const hosts = ports.map(() => "127.0.0.1").join(",");
  return `host=${hosts} port=${ports} user=postgres password=${TEST_PASSWORD} dbname=postgres target_session_attrs=read-write`;
}

/** Runs a function with a subscription. Its slot has just been created. */
export async function withSubscriber(
  { major, walLevel }: Publisher,
  run: (subscribed: Subscribed) => Promise<void>,
): Promise<void> {
  const options = {
    flags: { "postgresql-version": String(major), "postgresql-from-npm": "true" },
    parameters: { wal_level: walLevel },
    readyTimeoutMs: FETCH_TIMEOUT_MS,
  };
  await withPgCluster({ ...options, size: 1 }, (other) =>
    withPgCluster(options, async (cluster) => {
      const subscriber = other.node(1);
      const { primary } = await cluster.settled();
      await primary.query(`create publication ${SUBSCRIPTION} for table ${LEDGER_TABLE}`);
      const source = sourceAt(cluster.nodes.map(({ port }) => port));
      await subscriber.query(
        `create subscription ${SUBSCRIPTION} connection '${source}' publication ${SUBSCRIPTION}
           with (failover = true, copy_data = false)`,
        CHANGE_TIMEOUT_MS,
      );
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
      await run({ cluster, ledger, subscriber });
    }));
}

/** Waits until a query returns true on a node. */
export async function untilTrue(node: PgNode, sql: string): Promise<void> {
  await until(async () => (await node.queryLocally(sql)).rows[0]?.[0] === "t" || null, {
    what: `on node ${node.id}: ${sql}`,
    timeoutMs: CHANGE_TIMEOUT_MS,
  });
}

/** Waits until the nodes could serve the slot after a promotion. */
export async function untilSlotCopied(nodes: readonly PgNode[]): Promise<void> {
  for (const node of nodes) {
    await untilTrue(
      node,
      `select synced and not temporary and invalidation_reason is null
         from pg_replication_slots where slot_name = '${SUBSCRIPTION}'`,
    );
  }
}

/** Waits until the subscriber has a row that was written after this call. */
export async function untilDelivered({ ledger, subscriber }: Subscribed): Promise<void> {
  await ledger.untilAcknowledged(ROWS);
  const row = ledger.rows().findLast(({ outcome }) => outcome === "acknowledged");
  await untilTrue(
    subscriber,
    `select count(*) > 0 from ${LEDGER_TABLE} where writer = ${row?.writer} and number = ${row?.number}`,
  );
}

/** Switches over, without looking at the slots first. */
export async function switchOverTo(target: PgNode): Promise<void> {
  okValue(await post(target, "/v1/switchover", { target: target.id }));
}

/** Kills the primary while it holds back a row that no standby has. The standbys are killed first, and restarted. */
export async function killWithUnsentRow(primary: PgNode, standbys: readonly PgNode[]): Promise<void> {
  await Promise.all(standbys.map((standby) => standby.kill()));
  await primary.queryLocally(
    `set synchronous_commit = local; insert into ${LEDGER_TABLE} values (0, 0)`,
    CHANGE_TIMEOUT_MS,
  );
  // A subscriber that has lost its connection cannot return, because the primary fences itself.
  await untilTrue(
    primary,
    `select not exists (select from pg_replication_slots join pg_stat_activity on pid = active_pid
       where failover and wait_event is distinct from 'WaitForStandbyConfirmation')`,
  );
  await primary.kill();
  for (const standby of standbys) standby.restart();
}

async function readRows(node: PgNode): Promise<string[]> {
  const { rows } = await node.query(`select writer || '.' || number from ${LEDGER_TABLE}`, CHANGE_TIMEOUT_MS);
  return rows.map(([name]) => name ?? "");
}

/** Stops the writers, and asserts that the subscriber has exactly the primary's rows. */
export async function assertSameRows({ cluster, ledger, subscriber }: Subscribed): Promise<void> {
  await ledger.stop();
  const { primary } = await cluster.untilWritable();
  await primary.query(`insert into ${LEDGER_TABLE} values (-1, 0)`, CHANGE_TIMEOUT_MS);
  await untilTrue(subscriber, `select count(*) > 0 from ${LEDGER_TABLE} where writer = -1`);
  const published = new Set(await readRows(primary));
  const rows = await readRows(subscriber);
  const received = new Set(rows);
  assertEquals(
    {
      lost: ledger.rows().filter(({ outcome, writer, number }) =>
        outcome === "acknowledged" && !published.has(`${writer}.${number}`)
      ),
      missing: [...published.difference(received)],
      ahead: [...received.difference(published)],
      twice: rows.length - received.size,
    },
    { lost: [], missing: [], ahead: [], twice: 0 },
  );
}
