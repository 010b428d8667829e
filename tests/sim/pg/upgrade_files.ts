import { present } from "../../../base/mod.ts";
import type { UpgradePort } from "../../../pg/agent/mod.ts";
import type { CleanEnd, Programs } from "../../../pg/cluster/mod.ts";
import { InstanceError } from "../../../pg/instance/mod.ts";
import { checkLink, checkSwap } from "./checks_local.ts";
import { whileCopying } from "./copies.ts";
import { isPgLinkUpBothWays } from "./net.ts";
import { countSimEvent, type SimPgNode, type UpgradedDirectory } from "./node.ts";
import type { Scheduler } from "./scheduler.ts";
import { copyWal, createWal, timelineOf, writeWalRecord } from "./wal.ts";

/** The files of a major upgrade (R44). Each call does what its namesake in pg/upgrade/upgrade.ts does. */

/** The directory that each download stands for. */
const SENT = new WeakMap<Uint8Array, UpgradedDirectory>();

/** Makes the port for one agent. */
export function modelUpgrade(scheduler: Scheduler): UpgradePort {
  const { sim, node } = scheduler;
  const { beside } = node;
  const discard = (): Promise<void> =>
    scheduler.act([1, 40], () => void Object.assign(beside, { isStaged: false, linked: null }));
  const dropFormer = (): Promise<void> => scheduler.act([1, 40], () => void (beside.hasFormer = false));
  return {
    view: () => ({ ...beside, linked: beside.linked?.systemId ?? null, major: node.programs }),
    recover: () => Promise.resolve(),
    async prepare({ to }, { isPrimary }): ReturnType<UpgradePort["prepare"]> {
      await discard();
      await dropFormer();
      await scheduler.act([20, 300], () => {
        if (!node.proc?.hasPostmaster) throw new InstanceError("no_connection", "PostgreSQL does not run");
        beside.isStaged = isPrimary;
      });
      return { major: majorOf(to), rehearsalMs: isPrimary ? 300 : null, notes: [] };
    },
    run: ({ to }, signal) => whileCopying(scheduler, () => runPgUpgrade(scheduler, majorOf(to), signal)),
    async link(end, systemId, open): Promise<void> {
      await scheduler.after([1, 5], () => requireAt(node, end));
      await discard();
      beside.isStaged = true;
      for await (const bytes of open()) {
        await scheduler.act([5, 150], () => {
          const sent = present(SENT.get(bytes), "a directory");
          if (sent.systemId !== systemId) throw new InstanceError("command_failed", "That is another database");
          checkLink(node, sent.wal);
          beside.linked = { ...sent, mark: node.disk.mark };
          countSimEvent(sim, "standbys linked");
        });
      }
    },
    swap: () => whileCopying(scheduler, () => swap(scheduler)),
    usePrograms: (programs) =>
      scheduler.act([1, 20], () => {
        if (node.proc) throw new InstanceError("not_stopped", "Processes are left");
        node.programs = majorOf(programs);
      }),
    analyze: () => scheduler.after([20, 300], () => []),
    discard,
    dropFormer,
  };
}

function majorOf({ major }: Programs): number {
  return present(major, "a major version");
}

/**
 * pg_upgrade starts the old server, which writes WAL that no standby gets. The new directory keeps the old records,
 * which stand for the rows in the linked files, but none of them can be streamed.
 */
async function runPgUpgrade(scheduler: Scheduler, major: number, signal: AbortSignal): Promise<void> {
  const { sim, node: { id, disk, beside, saved: { epoch } } } = scheduler;
  const step = (change: () => void): Promise<void> =>
    scheduler.act([20, 250], () => {
      if (signal.aborted || !beside.isStaged || disk.kind === "empty") {
        throw new InstanceError("command_failed", "pg_upgrade has failed");
      }
      change();
    });
  await step(() => {
    disk.shutdownLsn = null;
    writeWalRecord(disk.wal, { kind: "probe", epoch, bytes: 60 });
  });
  await step(() => disk.shutdownLsn = writeWalRecord(disk.wal, { kind: "checkpoint", epoch, bytes: 60 }).lsn);
  await step(() => {
    const wal = { ...createWal(), records: [...disk.wal.records] };
    const { lsn, end } = writeWalRecord(wal, { kind: "checkpoint", epoch: 0, bytes: 60 });
    const systemId = `system-${id}-${Math.round(sim.world.nowMs)}`;
    beside.linked = { major, systemId, wal, roles: disk.roles, mark: disk.mark, shutdownLsn: lsn, oldestLsn: end };
  });
}

/** A standby's proof. */
function requireAt({ disk, proc }: SimPgNode, { systemId, timeline, checkpointLsn }: CleanEnd): void {
  const isAt = disk.kind === "present" && disk.systemId === systemId && timelineOf(disk.wal) === timeline &&
    disk.restartLsn === checkpointLsn;
  if (proc || !isAt) throw new InstanceError("command_failed", "It can't prove that it has all of the primary's data");
}

/** Between the two renames there is no data directory. */
async function swap(scheduler: Scheduler): Promise<void> {
  const { sim, node } = scheduler;
  const { disk, beside } = node;
  await scheduler.act([1, 10], () => {
    if (disk.kind === "empty") return;
    if (beside.hasFormer) throw new InstanceError("bad_directory", "The old files' place is taken");
    beside.hasFormer = true;
    disk.wiped.push({ wal: disk.wal, atMs: sim.world.nowMs });
    Object.assign(disk, { kind: "empty", wal: createWal() });
  });
  await scheduler.act([1, 10], () => {
    const linked = present(beside.linked, "a new directory");
    checkSwap(sim, node, linked.systemId);
    Object.assign(disk, linked, { kind: "present", knownTimeline: 1, consistentLsn: 0, restartLsn: null });
    beside.linked = null;
    node.slots = [];
  });
}

/** Downloads a member's new directory from its agent. */
export async function* openSimUpgrade(scheduler: Scheduler, from: number): AsyncIterable<Uint8Array> {
  const { sim, node } = scheduler;
  yield await scheduler.after([5, 100], () => {
    const source = sim.nodes.get(from);
    if (!source?.agent || !source.beside.linked || !isPgLinkUpBothWays(sim.net, node.id, from)) {
      throw new InstanceError("no_connection", `Node ${from} does not send its new directory`);
    }
    const bytes = new Uint8Array();
    // The source's later writes must not reach a download in transit. The real sender fails if a swap overtakes it.
    SENT.set(bytes, { ...source.beside.linked, wal: copyWal(source.beside.linked.wal) });
    return bytes;
  });
}
