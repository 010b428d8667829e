import { type Lsn, messageOf, present } from "../../../base/mod.ts";
import type { CatchUpWal } from "../../../pg/agent/mod.ts";
import { type CatchUp, type Epoch, grantOf } from "../../../pg/cluster/mod.ts";
import {
  type CloneOptions,
  InstanceError,
  type RewindOptions,
  type RewindResult,
  type WalFile,
} from "../../../pg/instance/mod.ts";
import { chance } from "../raft/mod.ts";
import { checkDiscard, checkJoin } from "./checks_local.ts";
import { isPgLinkUpBothWays } from "./net.ts";
import {
  acceptsMemberLogin,
  committedState,
  countSimEvent,
  isCatalogLocked,
  isFrozen,
  isPortOpen,
  isServerFull,
  type PgDisk,
  type PgProcess,
  type PgSim,
  type SimPgNode,
} from "./node.ts";
import type { Scheduler } from "./scheduler.ts";
import {
  appendRecord,
  copyWal,
  createWal,
  hasCheckpoint,
  isPrefix,
  SEGMENT_BYTES,
  simWalEnd,
  timelineOf,
  writeWalRecord,
} from "./wal.ts";

/** How a modelled data directory gets its content: initdb, a clone, a rewind, and the archive. */

const PROGRESS_INTERVAL_MS = 500;

/** The WAL that each file from the archive stands for. */
const ARCHIVED = new WeakMap<WalFile, Pick<PgDisk, "wal" | "roles">>();

/** Makes a new database. */
export function initializeSimData({ world }: PgSim, { id, disk }: SimPgNode): { readonly systemId: string } {
  disk.kind = "present";
  disk.mark = null;
  disk.wal = createWal();
  disk.roles = new Map();
  disk.systemId = `system-${id}-${Math.round(world.nowMs)}`;
  disk.knownTimeline = 1;
  writeWalRecord(disk.wal, { kind: "init", epoch: 0, bytes: 100 });
  return { systemId: disk.systemId };
}

/** Returns the node of a server that accepts a connection of this member. With `server`, it must still be that one. */
function reachSource({ sim, node }: Scheduler, id: number, server?: PgProcess): [SimPgNode, PgProcess] {
  const source = sim.nodes.get(id);
  const proc = source?.proc;
  const fail = (why: string): InstanceError => new InstanceError("command_failed", `Node ${id} ${why}`);
  if (!source || !proc?.hasPostmaster || proc.mode === "starting" || proc !== (server ?? proc)) throw fail("is down");
  if (!isPgLinkUpBothWays(sim.net, node.id, id) || !isPortOpen(sim, source)) throw fail("is not reached");
  if (!acceptsMemberLogin(source, node.id)) throw fail("does not let it in");
  const hasNoSlot = sim.world.nowMs < node.refusedUntilMs || isServerFull(source);
  if (!server && hasNoSlot) throw fail("has too many connections");
  if (!server && isCatalogLocked(source)) throw fail("has a catalog locked");
  if (source.disk.major !== node.programs) throw fail("has another version");
  return [source, proc];
}

/** Like {@linkcode reachSource}, for a clone. That comes from the source's agent, which has a reserved slot. */
function reachAgent({ sim, node }: Scheduler, name: string, server?: PgProcess): [SimPgNode, PgProcess] {
  const source = sim.nodes.get(Number(/\d+$/.exec(name)?.[0]));
  const proc = source?.proc;
  const fail = (why: string): InstanceError => new InstanceError("command_failed", `${name} ${why}`);
  if (!source?.agent || !proc?.hasPostmaster || proc.mode === "starting" || proc !== (server ?? proc)) {
    throw fail("is down");
  }
  if (!isPgLinkUpBothWays(sim.net, node.id, source.id) || isFrozen(sim, source)) throw fail("is not reached");
  if (!server && isCatalogLocked(source)) throw fail("has a catalog locked");
  if (source.disk.major !== node.programs) throw fail("has another version");
  return [source, proc];
}

/** What a clone or a rewind takes from its source. */
function contentOf({ disk }: SimPgNode): Partial<PgDisk> {
  const { systemId, major, roles, mark, oldestLsn } = disk;
  const wal = copyWal(disk.wal);
  const unstarted = { conninfo: null, emptyTimeline: 0, shutdownLsn: null, restartLsn: null };
  return { systemId, major, roles, mark, oldestLsn, wal, knownTimeline: timelineOf(wal), ...unstarted };
}

/** Runs work that needs the data directory for itself. */
export async function whileCopying<T>(scheduler: Scheduler, copy: () => Promise<T>): Promise<T> {
  const { node, agent } = scheduler;
  if (node.proc) throw new InstanceError("not_stopped", "Processes are left");
  agent.isCopying = true;
  return await copy().finally(() => agent.isCopying = false);
}

/** Takes the extra time of a slow clone or rewind. */
async function transfer(
  scheduler: Scheduler,
  { signal, onProgress }: Pick<CloneOptions, "signal" | "onProgress">,
): Promise<void> {
  const { ms = 0, isStalled = false } = scheduler.node.slowCopy ?? {};
  scheduler.node.slowCopy = null;
  for (let doneMs = 0; doneMs < ms; doneMs += PROGRESS_INTERVAL_MS) {
    if (await scheduler.until(PROGRESS_INTERVAL_MS, () => signal?.aborted === true)) {
      throw new InstanceError("aborted", "The transfer was aborted");
    }
    if (!isStalled) onProgress?.({ doneBytes: doneMs, totalBytes: ms, sentBytes: doneMs });
  }
}

/** Copies a server beside the data directory, which is replaced only when the copy is whole. */
export function cloneSimData(
  scheduler: Scheduler,
  options: CloneOptions,
): Promise<void> {
  const { sim, node } = scheduler;
  const { sourceName, beforeReplacing } = options;
  return whileCopying(scheduler, async () => {
    const [source, server] = await scheduler.act([0.5, 2], () => reachAgent(scheduler, sourceName));
    await transfer(scheduler, options);
    const content = await scheduler.act([50, 700], () => {
      reachAgent(scheduler, sourceName, server);
      if (sim.cloneFailure > 0 && chance(sim.world, sim.cloneFailure)) {
        countSimEvent(sim, "failed clones");
        throw new InstanceError("command_failed", "The source failed");
      }
      return contentOf(source);
    });
    await beforeReplacing?.();
    await scheduler.act([1, 50], () => {
      checkDiscard(sim, node, "clones over");
      Object.assign(node.disk, content, {
        kind: "present",
        marker: null,
        consistentLsn: 0,
        isDamaged: false,
        isCorrupt: false,
      });
      countSimEvent(sim, "clones");
    });
  });
}

/** Rewinds a stopped server. A marker is set while the directory is inconsistent (R29). */
export function rewindSimData(scheduler: Scheduler, options: RewindOptions): Promise<RewindResult> {
  const from = options.source.port;
  const { sim, node } = scheduler;
  const { disk } = node;
  let failure: "not_started" | "failed" = "not_started";
  const rewind = async (): Promise<void> => {
    const [source, server] = await scheduler.act([1, 3], () => {
      const [source, server] = reachSource(scheduler, from);
      failure = "failed";
      // Before a checkpoint the source's control file shows the old timeline (T17).
      if (server.mode !== "primary" || !hasCheckpoint(source.disk.wal)) {
        throw new InstanceError("command_failed", "pg_rewind found nothing to rewind");
      }
      disk.shutdownLsn = null;
      disk.marker = "rewind";
      return [source, server] as const;
    });
    await transfer(scheduler, options);
    await scheduler.act([20, 300], () => {
      if (chance(sim.world, sim.rewindFailure)) throw new InstanceError("command_failed", "pg_rewind gave up");
      reachSource(scheduler, from, server);
      checkDiscard(sim, node, "rewinds over");
      Object.assign(disk, contentOf(source));
    });
    await scheduler.act([0, 50], () => {
      reachSource(scheduler, from, server);
      disk.consistentLsn = simWalEnd(source.disk.wal);
      disk.marker = null;
      countSimEvent(sim, "rewinds");
    });
  };
  return whileCopying(
    scheduler,
    () =>
      rewind().then(() => ({ kind: "done" } as const), (error) => ({ kind: failure, why: messageOf(error) } as const)),
  );
}

/** The archive has what the primary of an epoch has recycled. One file stands for all of it. */
export function readSimArchive(sim: PgSim, node: SimPgNode, epoch: Epoch, toLsn: Lsn): WalFile[] {
  const source = sim.nodes.get(grantOf(committedState(sim), epoch)?.winner.id ?? 0);
  if (source?.proc?.epoch !== epoch) throw new InstanceError("timeout", "The archive does not answer");
  // An operator can promote the server after the agent has observed it. A primary replays no file (R14).
  if (node.proc?.mode !== "primary") checkJoin(sim, node, source);
  const { wal, roles } = source.disk;
  const file = { name: "", bytes: new Uint8Array(SEGMENT_BYTES) };
  ARCHIVED.set(file, { wal: { ...wal, records: wal.records.filter(({ lsn }) => lsn < toLsn) }, roles });
  return [file];
}

function fileUpTo({ wal, roles }: Pick<PgDisk, "wal" | "roles">, lsn: Lsn): WalFile {
  const file = { name: "", bytes: new Uint8Array() };
  ARCHIVED.set(file, { wal: { ...wal, records: wal.records.filter(({ end }) => end <= lsn) }, roles });
  return file;
}

/** Reads a segment from the source of a catch-up, whose agent must be reached. */
export function readSimMemberWal({ sim, node }: Scheduler, catchUp: CatchUp, fromLsn: Lsn): CatchUpWal {
  const source = sim.nodes.get(catchUp.source.id);
  if (!source?.agent || isFrozen(sim, source) || !isPgLinkUpBothWays(sim.net, node.id, source.id)) {
    throw new InstanceError("timeout", "The source does not answer");
  }
  const { disk } = source;
  const endLsn = Math.min(catchUp.lsn, (Math.floor(fromLsn / SEGMENT_BYTES) + 1) * SEGMENT_BYTES);
  const timeline = disk.wal.history.findLast(({ lsn }) => lsn < endLsn)?.timeline ?? 1;
  return { segments: [fileUpTo(disk, endLsn)], endLsn, timeline, history: fileUpTo(disk, 0) };
}

/** Appends the records of an archived file that the node lacks. */
export function putArchivedWal(sim: PgSim, { disk, proc }: SimPgNode, file: WalFile): void {
  const { wal, roles } = present(ARCHIVED.get(file), "an archived file");
  // Recovery reads no file that it has got past in another way.
  if (disk.kind === "empty" || proc?.receiver || !isPrefix(disk.wal, wal)) return;
  for (const record of wal.records.slice(disk.wal.records.length)) appendRecord(disk.wal, record);
  disk.roles = roles;
  countSimEvent(sim, "fetches from the archive");
}
