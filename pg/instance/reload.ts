import { pollUntil, present, sendSignal } from "../../base/mod.ts";
import { disableBadLines, findBadLines } from "./bad_lines.ts";
import { InstanceError } from "./errors.ts";
import { withoutPasswords } from "./hba_check.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { requirePostmaster } from "./postmaster.ts";
import { pingPostmaster } from "./probe.ts";

const DEFAULT_RELOAD_TIMEOUT_MS = 5_000;
/** If a reload takes longer than this, the files are checked for bad lines. */
const ASK_AFTER_MS = 100;

/** A hostssl rule without TLS is harmless: it never matches. */
const HBA_FAULT = `
  select pg_catalog.format('line %s: %s', line_number, error) as fault from pg_catalog.pg_hba_file_rules
  where error is not null and error not like '%record cannot match because%' limit 1`;

/** The first error in the current pg_hba.conf, loaded or not; null for none. */
export async function findRulesFault(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<string | null> {
  const [row] = await context.connections.run<{ fault: string }>(
    "control",
    HBA_FAULT,
    [],
    timeoutMs,
  );
  return row ? withoutPasswords(row.fault) : null;
}

interface Loaded {
  readonly loaded: boolean;
  readonly fault: string | null;
}

/** A pending reload. */
interface Ordered {
  /** When, by the server's clock. */
  readonly since: string;
  readonly atMs: number;
  readonly pid: number;
  readonly timeoutMs: number;
}

const LOADED =
  `select pg_catalog.pg_conf_load_time() > $1::pg_catalog.timestamptz as loaded, (${HBA_FAULT}) as fault`;

/**
 * The postmaster acts on a signal before it takes a later connection. So once it has answered one, it has reloaded
 * and signalled its children, and an open session shows whether the files were valid. A new session costs far more.
 */
async function lookAtOpenSession(
  context: InstanceContext,
  { since, timeoutMs }: Ordered,
): Promise<Loaded | null> {
  if (await pingPostmaster(context, timeoutMs) !== "answered") return null;
  const [seen] = await context.connections.run<Loaded>(
    "control",
    LOADED,
    [since],
    timeoutMs,
  );
  return seen?.loaded ? seen : null;
}

/** A new session has what the postmaster had loaded when it was forked. */
async function lookAtNewSession(
  context: InstanceContext,
  { since, atMs, pid, timeoutMs }: Ordered,
): Promise<Loaded | null> {
  const connection = await context.connections.open({ timeoutMs });
  try {
    const [seen] = await connection.run<Loaded>(LOADED, [since], timeoutMs);
    if (seen?.loaded) return seen;
    if (context.clock.nowMs() - atMs < ASK_AFTER_MS) return null;
    const bad = await findBadLines(connection, timeoutMs);
    await disableBadLines(context, bad);
    if (bad.length > 0) sendSignal(pid, "SIGHUP");
    return null;
  } finally {
    await connection.end();
  }
}

/**
 * Reloads, and resolves when new sessions use the new files. The signal alone proves nothing, because the postmaster
 * may be slow to act (R22).
 */
export async function reloadServer(
  context: InstanceContext,
  options: {
    readonly timeoutMs?: number;
    readonly settle?: boolean;
    readonly of?: "settings";
  } = {},
): Promise<string | null> {
  const timeoutMs = options.timeoutMs ?? DEFAULT_RELOAD_TIMEOUT_MS;
  const { pid } = await requirePostmaster(context);
  if (options.settle === false) {
    sendSignal(pid, "SIGHUP");
    return null;
  }
  // The new files may be what releases the lock that this query waits for, so the signal goes out in any case.
  const [before] = await context.connections.run<{ now: string }>(
    "control",
    "select pg_catalog.clock_timestamp()::pg_catalog.text as now",
    [],
    timeoutMs,
  ).finally(() => sendSignal(pid, "SIGHUP"));
  const { now: since } = present(before, "answer");
  const ordered = { since, atMs: context.clock.nowMs(), pid, timeoutMs };
  const after = await lookAtOpenSession(context, ordered) ??
    await pollUntil(() => lookAtNewSession(context, ordered), {
      clock: context.clock,
      timeoutMs,
      everyMs: INSTANCE_POLL_MS,
    });
  if (after === null) {
    throw new InstanceError(
      "timeout",
      `PostgreSQL did not read its files again within ${timeoutMs} ms: see "${context.serverLog}" for an error in them`,
    );
  }
  if (after.fault === null) return null;
  const fault =
    `PostgreSQL keeps its former pg_hba rules, since the new ones are wrong at ${
      withoutPasswords(after.fault)
    }: correct the rule`;
  if (options.of === "settings") return fault;
  throw new InstanceError("bad_setting", fault);
}

/** Reloads without a query. Resolves when the postmaster has read its files, whether they were valid or not (R37). */
export async function signalReload(
  context: InstanceContext,
  timeoutMs: number,
): Promise<void> {
  sendSignal((await requirePostmaster(context)).pid, "SIGHUP");
  if (await pingPostmaster(context, timeoutMs) === "answered") return;
  throw new InstanceError(
    "timeout",
    `The postmaster in "${context.dataDir}" does not answer: see "${context.serverLog}"`,
  );
}
