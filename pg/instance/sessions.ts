import {
  cwdOf,
  formatLsn,
  type Lsn,
  pollUntil,
  readProcessStat,
  sendSignal,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { findPostmaster, requirePostmaster } from "./postmaster.ts";
import {
  CLIENT_ADDRESS,
  clientsOf,
  helpersAmong,
  listTitles,
  pidsIn,
  titleOf,
} from "./processes.ts";
import { signalReload } from "./reload.ts";

const WAL_SENDERS_TIMEOUT_MS = 5_000;

/** pgraft's slots; those of others are never dropped. */
const SLOT_PREFIX = "pgraft_";

/** The slot that keeps WAL until it is archived. The archiver looks after it. */
export const ARCHIVE_SLOT = "pgraft_archive";

/** Children of the postmaster that pg_stat_activity does not list. */
const UNLISTED_HELPERS =
  /^postgres: (?:.*: )?(?:logger|stats collector|archiver.*)\s*$/;
const POLL_MS = 2;

function isUnlistedHelper(title: string): boolean {
  return UNLISTED_HELPERS.test(title) && !CLIENT_ADDRESS.test(title);
}

/**
 * In SQL, about a row of `pg_stat_activity`: whether it can run a client's statements. A walsender that is connected
 * to a database can, except while it streams.
 */
export const IS_SESSION =
  `(backend_type = 'client backend' or (backend_type = 'walsender' and datid is not null
  and pid in (select w.pid from pg_catalog.pg_stat_get_wal_senders() as w where w.state = 'startup')))`;

interface Listed {
  readonly pid: number;
  readonly isSession: boolean;
}

async function listActivity(
  context: InstanceContext,
  timeoutMs: number,
): Promise<Listed[]> {
  const listed = await context.connections.run<Listed>(
    "work",
    `select pid, ${IS_SESSION} as "isSession"
       from pg_catalog.pg_stat_activity`,
    [],
    timeoutMs,
  );
  const own = context.connections.ownPids();
  return listed.map(({ pid, isSession }) => ({
    pid,
    isSession: isSession && !own.has(pid),
  }));
}

async function childrenAmong(
  context: InstanceContext,
  pids: readonly number[],
): Promise<number[]> {
  const postmaster = await findPostmaster(context);
  if (postmaster === null) return [];
  return pids.filter((pid) => readProcessStat(pid)?.parent === postmaster.pid);
}

/**
 * Backends that are still authenticating. They use the previous pg_hba rules and are not yet in pg_stat_activity.
 */
async function listArrivals(
  context: InstanceContext,
  timeoutMs: number,
): Promise<number[]> {
  const before = await childrenAmong(context, pidsIn(context.dataDir));
  const listed = new Set(
    (await listActivity(context, timeoutMs)).map(({ pid }) => pid),
  );
  return before.filter((pid) =>
    !listed.has(pid) && !isUnlistedHelper(titleOf(pid))
  );
}

/**
 * R22: ends every session but ours and walsenders, by SIGTERM (R26), until none is left. Prepared
 * transactions and background workers are no sessions.
 *
 * @returns How many are left when the deadline has passed.
 */
export async function endSessions(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<number> {
  const { timeoutMs } = options;
  const arrivals = await listArrivals(context, timeoutMs);
  let left = 0;
  await pollUntil(async () => {
    const listed = await listActivity(context, timeoutMs);
    const still = await childrenAmong(context, arrivals);
    const ending = new Set([
      ...listed.filter(({ isSession }) => isSession).map(({ pid }) => pid),
      ...still.filter((pid) => !isOther(listed, pid)),
    ]);
    for (const pid of ending) sendSignal(pid, "SIGTERM");
    left = ending.size;
    return left === 0 ? true : null;
  }, { clock: context.clock, timeoutMs, everyMs: INSTANCE_POLL_MS });
  return left;
}

/**
 * R22 without a query (R37): reloads the closed pg_hba.conf, and ends every client's process. That includes
 * walsenders and the agent's own sessions, which reconnect.
 *
 * @returns How many are left when the deadline has passed.
 */
export async function closeBySignals(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<number> {
  const { dataDir, clock } = context;
  await signalReload(context, timeoutMs);
  let left = clientsOf(dataDir, (await requirePostmaster(context)).pid);
  for (const { pid } of left) sendSignal(pid, "SIGTERM");
  await pollUntil(() => {
    left = left.filter(({ pid }) => cwdOf(pid) === dataDir);
    return left.length === 0 || null;
  }, { clock, timeoutMs, everyMs: INSTANCE_POLL_MS });
  return left.length;
}

/** In SQL, about the startup process's row of `pg_stat_activity`: whether replay waits for sessions. */
export const WAITS_FOR_SESSIONS =
  "(wait_event_type = 'Lock' or wait_event ~ '^(RecoveryConflict|BufferPin|BufferCleanup)')";

/**
 * The holders of the lock that replay waits for; `pg_blocking_pids()` does not know the startup process. For a
 * snapshot or a buffer, any session that has one may be the cause.
 */
const BLOCKERS = `
select pid from pg_catalog.pg_stat_activity,
  (select pid as startup, wait_event_type = 'Lock' as is_lock from pg_catalog.pg_stat_activity
    where backend_type = 'startup' and ${WAITS_FOR_SESSIONS}) as replay
where pid <> pg_catalog.pg_backend_pid() and backend_type in ('client backend', 'walsender') and datid is not null
  and case when not is_lock then state <> 'idle' else pid in (
    select held.pid from pg_catalog.pg_locks held join pg_catalog.pg_locks wanted using (database, relation)
    where wanted.pid = startup and not wanted.granted) end`;

/** Terminates the sessions that a standby's replay waits for (R40). Returns how many there were. */
export async function endReplayBlockers(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<number> {
  const { dataDir, connections } = context;
  const { pid: postmaster } = await requirePostmaster(context);
  const blockers = await connections.run<{ pid: number }>(
    "work",
    BLOCKERS,
    [],
    timeoutMs,
  ).catch(() =>
    clientsOf(dataDir, postmaster).filter(({ title }) =>
      !/ (?:idle|streaming \S+)$/.test(title)
    )
  );
  for (const { pid } of blockers) signalProcess(context, pid, "SIGTERM");
  // The startup process sleeps for up to a second between two looks at them.
  for (const { pid } of helpersAmong(listTitles(dataDir), "startup")) {
    sendSignal(pid, "SIGHUP");
  }
  return blockers.length;
}

/** Whether a new backend turned out to be the agent's, a walsender or a worker. */
function isOther(listed: readonly Listed[], pid: number): boolean {
  return listed.some((each) => each.pid === pid && !each.isSession);
}

/** Terminates walsenders, so that their standbys reconnect under the current sync rule (R18). */
export async function endWalSenders(
  context: InstanceContext,
  names: readonly string[],
): Promise<void> {
  const senders = await context.connections.run<{ pid: number; name: string }>(
    "work",
    "select pid, application_name as name from pg_catalog.pg_stat_replication",
    [],
    WAL_SENDERS_TIMEOUT_MS,
  );
  // Never put pg_terminate_backend() in a WHERE: the planner may evaluate it first, for every row.
  const pids = senders.filter(({ name }) => names.includes(name)).map((
    { pid },
  ) => pid);
  for (const pid of pids) sendSignal(pid, "SIGTERM");
  const ended = await pollUntil(
    () => pids.some((pid) => cwdOf(pid) === context.dataDir) ? null : true,
    {
      clock: context.clock,
      timeoutMs: WAL_SENDERS_TIMEOUT_MS,
      everyMs: INSTANCE_POLL_MS,
    },
  );
  if (ended !== null) return;
  throw new InstanceError(
    "timeout",
    `Walsenders of ${
      names.join(", ")
    } did not end within ${WAL_SENDERS_TIMEOUT_MS} ms: the disk or the machine may be stuck`,
  );
}

/** Signals one of the server's processes. The PID of one that has exited may be another program's by now. */
export function signalProcess(
  { dataDir }: InstanceContext,
  pid: number,
  signal: Deno.Signal,
): void {
  if (cwdOf(pid) === dataDir) sendSignal(pid, signal);
}

interface Slot {
  readonly name: string;
  /** Its walsender; null while nobody uses it. */
  readonly pid: number | null;
  /** Whether the slot keeps no WAL, or is temporary or logical. */
  readonly isUseless: boolean;
}

/**
 * Creates missing slots, and recreates those that are invalidated or whose name a temporary or logical slot has taken
 * (T23). A new slot keeps WAL from the last checkpoint on (R41). Drops pgraft's unwanted slots and terminates their walsenders.
 */
export async function reconcileSlots(
  context: InstanceContext,
  wanted: readonly string[],
): Promise<void> {
  const there = await listSlots(context, wanted);
  const good = new Set<string>();
  for (const { name, isUseless } of there) {
    if (!name.startsWith(SLOT_PREFIX) || name === ARCHIVE_SLOT) good.add(name);
    else if (isUseless || !wanted.includes(name)) await dropSlot(context, name);
    else good.add(name);
  }
  for (const name of wanted) {
    if (good.has(name)) continue;
    await context.connections.run(
      "work",
      "select pg_catalog.pg_create_physical_replication_slot($1, true)",
      [name],
      WAL_SENDERS_TIMEOUT_MS,
    );
  }
}

/**
 * Lets slots that nobody streams from release the WAL that their members have. A member that must be rewound to this
 * server later needs WAL from its last checkpoint, so that is kept too (R41).
 */
export async function advanceSlots(
  context: InstanceContext,
  positions: ReadonlyMap<string, Lsn>,
): Promise<void> {
  const lsns = [...positions].map(([name, lsn]) => [name, formatLsn(lsn)]);
  await context.connections.run(
    "work",
    `select pg_catalog.pg_replication_slot_advance(slot_name, lsn) from (
       select slot_name, restart_lsn, least(value::pg_catalog.pg_lsn, redo_lsn) as lsn
       from pg_catalog.pg_replication_slots, pg_catalog.pg_control_checkpoint(), pg_catalog.json_each_text($1::pg_catalog.text::pg_catalog.json)
       where slot_name = key and slot_type = 'physical' and not active and wal_status <> 'lost' offset 0) as slots
     where restart_lsn < lsn`,
    [JSON.stringify(Object.fromEntries(lsns))],
    WAL_SENDERS_TIMEOUT_MS,
  );
}

/** Lists the persistent physical slots, and any slot with one of the names. */
async function listSlots(
  context: InstanceContext,
  names: readonly string[],
): Promise<Slot[]> {
  return await context.connections.run<Slot>(
    "work",
    `select slot_name as name, active_pid as pid,
         slot_type <> 'physical' or temporary or coalesce(wal_status, 'lost') = 'lost' as "isUseless"
       from pg_catalog.pg_replication_slots
      where (slot_type = 'physical' and not temporary) or slot_name = any (pg_catalog.string_to_array($1, ','))`,
    [names.join(",")],
    WAL_SENDERS_TIMEOUT_MS,
  );
}

/** Retries, because the standby may reconnect before the slot is dropped. */
export async function dropSlot(
  context: InstanceContext,
  name: string,
): Promise<void> {
  const timeoutMs = WAL_SENDERS_TIMEOUT_MS;
  const dropped = await pollUntil(async () => {
    const slot = (await listSlots(context, [name])).find((one) =>
      one.name === name
    );
    if (slot === undefined) return true;
    if (slot.pid !== null) {
      sendSignal(slot.pid, "SIGTERM");
      return null;
    }
    await context.connections.run(
      "work",
      "select pg_catalog.pg_drop_replication_slot(slot_name) from pg_catalog.pg_replication_slots where slot_name = $1 and not active",
      [name],
      timeoutMs,
    );
    return null;
  }, { clock: context.clock, timeoutMs, everyMs: INSTANCE_POLL_MS });
  if (dropped !== null) return;
  throw new InstanceError(
    "timeout",
    `The slot ${name} could not be dropped within ${timeoutMs} ms: somebody goes on to stream from it`,
  );
}

/**
 * Ends the stream of a standby whose files name no upstream, and resolves when its walreceiver has exited (R12, T13,
 * T39). The server may start another one before it has read those files. That one can't log in: the password file is
 * empty, and a walreceiver reads it only after it has set its title.
 */
export async function stopReceiving(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<void> {
  await signalReload(context, timeoutMs);
  const isGone = await pollUntil(() => {
    const left = helpersAmong(listTitles(context.dataDir), "walreceiver");
    for (const { pid } of left) sendSignal(pid, "SIGTERM");
    return left.length === 0 || null;
  }, { clock: context.clock, timeoutMs, everyMs: POLL_MS });
  if (isGone) return;
  throw new InstanceError(
    "timeout",
    `The walreceiver did not end within ${timeoutMs} ms: the disk or the machine may be stuck`,
  );
}
