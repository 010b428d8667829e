import { join } from "node:path";
import { pollUntil, present, sendSignal } from "../../base/mod.ts";
import type { DedicatedConnection } from "./connection.ts";
import { InstanceError } from "./errors.ts";
import { withoutPasswords } from "./hba_rules.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { requirePostmaster } from "./postmaster.ts";
import { pingPostmaster } from "./probe.ts";
import { lastLines, runCommand } from "./processes.ts";

const DEFAULT_RELOAD_TIMEOUT_MS = 5_000;
/** If a reload takes longer than this, the files are checked for bad lines. */
const ASK_AFTER_MS = 100;
/** How long an edit of a file may take. */
const EDIT_TIMEOUT_MS = 5_000;

/** How long PostgreSQL may take to read its files. */
const READ_TIMEOUT_MS = 10_000;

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

/** A configuration line that makes PostgreSQL reject all settings. */
interface BadLine {
  readonly file: string;
  readonly line: number;
  readonly why: string;
  /** The setting's name; null if the line cannot be parsed. */
  readonly name: string | null;
}

/** A value that cannot be applied, or needs a restart, does not block other settings. */
const BAD_LINES = `
  select sourcefile as file, sourceline as line, error as why, name
    from pg_catalog.pg_file_settings
   where error <> 'setting could not be applied'
     and error not like '%without restarting the server'
     and sourcefile is not null`;

/** Finds the lines that prevent a reload. */
async function findBadLines(
  connection: DedicatedConnection,
  timeoutMs: number,
): Promise<BadLine[]> {
  return await connection.run<BadLine>(BAD_LINES, [], timeoutMs);
}

const SAID =
  /^[^"]*LOG: +(syntax error|unrecognized configuration parameter "([^"]*)") in file "([^"]+)" line (\d+)/gm;

/**
 * Finds the lines that prevent a start. It uses `postgres -C`, because any client can inject text into the server
 * log.
 */
export async function findUnreadableLines(
  context: InstanceContext,
): Promise<BadLine[]> {
  const { clock, dataDir, options: { binaries } } = context;
  const { stderr } = await runCommand(
    join(binaries.dir, "postgres"),
    ["-D", dataDir, "-C", "server_version"],
    { clock, timeoutMs: READ_TIMEOUT_MS },
  );
  return [...stderr.matchAll(SAID)].map(
    ([, why = "", name = null, file = "", line]) => ({
      file,
      line: Number(line),
      why,
      name,
    }),
  );
}

/**
 * Comments out lines that make PostgreSQL reject all settings. Otherwise its upstream could not be changed or
 * cleared, which would block a failover (R12).
 */
export async function disableBadLines(
  context: InstanceContext,
  bad: readonly BadLine[],
): Promise<void> {
  for (const [file, lines] of Map.groupBy(bad, (one) => one.file)) {
    await commentOut(context, file, lines);
    for (const { line, why, name } of lines) {
      if (leaveOut(context, name)) continue;
      context.options.log(
        "warning",
        `Line ${line} of "${file}" kept PostgreSQL from all of its settings (${why}), and is a comment now: correct it`,
      );
    }
  }
}

/**
 * Drops an unknown user parameter, which pgraft would otherwise write again. Returns whether it was a user parameter.
 */
function leaveOut(
  { parameters, options }: InstanceContext,
  unknown: string | null,
): boolean {
  const name = unknown?.toLowerCase();
  const known = [...parameters.current].filter(([one]) =>
    one.toLowerCase() !== name
  );
  if (known.length === parameters.current.size) return false;
  parameters.current = new Map(known);
  options.log(
    "warning",
    `PostgreSQL does not know the parameter "${unknown}", which is left out: correct it in [postgresql.parameters], or with pgraft ctl config set`,
  );
  return true;
}

async function commentOut(
  { clock }: InstanceContext,
  file: string,
  bad: readonly BadLine[],
): Promise<void> {
  const edits = bad.flatMap(({ line }) => ["-e", `${line}s/^/# pgraft: /`]);
  const { code, stderr } = await runCommand(
    "sed",
    ["-i", ...edits, "--", await Deno.realPath(file)],
    { clock, timeoutMs: EDIT_TIMEOUT_MS },
  );
  if (code === 0) return;
  const lines = bad.map(({ line }) => line).join(", ");
  throw new InstanceError(
    "bad_setting",
    `PostgreSQL takes no setting at all for the sake of line ${lines} of "${file}", which could not be changed (${
      lastLines(stderr)
    }): correct it`,
  );
}
