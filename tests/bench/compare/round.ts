import { setTimeout as delay } from "node:timers/promises";
import { present, sendSignal } from "../../../base/mod.ts";
import { LEDGER_TABLE, type LedgerRow, SHORT_TIMEOUTS, startLedger } from "../../kits/postgres/mod.ts";
import { postmasterIn } from "../../kits/postgres/processes.ts";
import { initializePgbench, pgbench } from "../measure/pgbench.ts";
import type { PgService } from "./service.ts";

/** A PostgreSQL and its manager. */
export interface ComparedNode extends Pick<PgService, "port" | "dataDir" | "freeze" | "restart" | "query"> {
  kill(): Promise<unknown>;
}

/** Three servers under one of the compared tools. */
export interface ComparedCluster extends AsyncDisposable {
  readonly nodes: readonly ComparedNode[];
  /** Waits until the cluster is ready for a fault. Returns the primary. */
  settled(): Promise<ComparedNode>;
  switchover(): Promise<void>;
}

/** What happens to the primary. The one with load comes last, because its tables stay. */
export const COMPARED_FAULTS = [
  "node killed",
  "postmaster killed",
  "switchover",
  "node silent",
  "killed under load",
] as const;
export type ComparedFault = typeof COMPARED_FAULTS[number];

/** What the client saw of one fault. */
export interface RoundResult {
  /** The longest time between two acknowledged rows. */
  readonly gapMs: number;
  readonly acknowledged: number;
  /** The number of acknowledged rows that the primary lacks afterwards. */
  readonly lost: number;
}

const ROWS = 50;
const WRITE_EVERY_MS = 10;
const RECOVERY_TIMEOUT_MS = 240_000;

/** pgbench's scale, which gives 300 MB; its transactions a second; and how long it runs before the fault. */
const LOAD = { scale: "20", rate: "400", seconds: 8 };

/** Runs pgbench on the primary, and resolves while it still runs. It ends with that server. */
async function startLoad({ port, query }: ComparedNode): Promise<{ ended: Promise<unknown> }> {
  const { rows } = await query("select 1 from pg_class where relname = 'pgbench_accounts'");
  if (rows.length === 0) await initializePgbench(port, LOAD.scale);
  await query("checkpoint");
  const ended = pgbench(port, ["-n", "-c", "8", "-R", LOAD.rate, "-T", String(10 * LOAD.seconds)]).output();
  await delay(LOAD.seconds * 1000);
  return { ended };
}

/** Injects one fault while a client writes, and waits until the cluster is whole again. */
export async function measureComparedRound(
  cluster: ComparedCluster,
  fault: ComparedFault,
  maxDelayMs: number,
): Promise<RoundResult> {
  await delay(Math.random() * maxDelayMs);
  const primary = await cluster.settled();
  await primary.query(`drop table if exists ${LEDGER_TABLE}; create table ${LEDGER_TABLE} (writer int, number int)`);
  const load = fault === "killed under load" ? await startLoad(primary) : null;
  await using ledger = startLedger({
    ...SHORT_TIMEOUTS,
    hosts: cluster.nodes.map(({ port }) => ({ host: "127.0.0.1", port })),
    writers: 1,
    everyMs: WRITE_EVERY_MS,
  });
  await ledger.untilAcknowledged(ROWS);
  if (fault === "switchover") await cluster.switchover();
  else if (fault === "postmaster killed") sendSignal(present(postmasterIn(primary.dataDir), "a postmaster"), "SIGKILL");
  else if (fault === "node silent") primary.freeze();
  else await primary.kill();
  await ledger.untilAcknowledged(ROWS, RECOVERY_TIMEOUT_MS);
  await ledger.stop();
  await load?.ended;
  if (fault === "node silent") await primary.kill();
  if (fault !== "switchover" && fault !== "postmaster killed") primary.restart();
  const next = await cluster.settled();
  const { rows } = await next.query(`select number from ${LEDGER_TABLE}`);
  return judgeRound(ledger.rows(), new Set(rows.flat().map(Number)));
}

/** Compares one client's inserts with the numbers that the table holds. */
export function judgeRound(
  inserts: readonly Pick<LedgerRow, "number" | "endMs" | "outcome">[],
  stored: ReadonlySet<number>,
): RoundResult {
  const rows = inserts.filter(({ outcome }) => outcome === "acknowledged");
  const gaps = rows.map(({ endMs }, at) => endMs - (rows[at - 1]?.endMs ?? endMs));
  return {
    gapMs: Math.max(...gaps),
    acknowledged: rows.length,
    lost: rows.filter(({ number }) => !stored.has(number)).length,
  };
}
