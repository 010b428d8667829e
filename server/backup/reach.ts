import { messageOf, systemClock, withTimeout } from "../../base/mod.ts";
import {
  listArchivedWal,
  newestArchivedTimeline,
  openArchivedWal,
  readArchivedHistory,
  type WalArchive,
  withKeys,
} from "../../pg/archive/mod.ts";
import type { ArchiveReach } from "../../pg/cluster/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { NodeMachine } from "../platform/state/machine.ts";
import { ARCHIVE, REACH_TIMEOUT_MS, readLocalKeys } from "./member.ts";
import type { Protection } from "./seal.ts";
import { accessTarget, openForRestore, openTarget } from "./target.ts";

async function readReach(
  config: NodeConfig,
  machine: NodeMachine,
  { id, marker, segmentBytes }: WalArchive,
  signal: AbortSignal,
): Promise<ArchiveReach> {
  const settings = config.backup;
  if (settings.target === null) throw new Error(`node ${config.node.id} has no backup target`);
  // A node that was down may get a newer key from its key file.
  const keys = withKeys(machine.get(ARCHIVE).keys, (await readLocalKeys(config)).given, true);
  using access = await accessTarget(settings.target, settings, signal);
  const protection = (): Protection => ({ keys, encrypts: false, waivers: null });
  const store = openForRestore(access, protection).archive(id);
  // WAL is stored after its history, so in this order a higher timeline means that a history is lost.
  const objects = await listArchivedWal(store);
  const newest = await newestArchivedTimeline(store);
  const timeline = objects.reduce((highest, one) => Math.max(highest, one.timeline), newest);
  if (newest === 0) {
    // A directory that is not mounted is empty too.
    if ((await openTarget(access, protection))?.marker === marker) return { history: [], stretches: [], timeline };
    throw new Error(`${access.name} does not hold it; is it mounted?`);
  }
  const wal = await openArchivedWal(store, await readArchivedHistory(store, newest), segmentBytes);
  const last = wal.stretches.at(-1);
  if (last) await wal.proveTime(last);
  // A replay copies whole files, so it can't begin in a segment whose start is missing.
  const stretches = wal.stretches.map((one) => ({
    ...one,
    startLsn: Math.ceil(one.startLsn / segmentBytes) * segmentBytes,
  }));
  return { history: wal.history, stretches, timeline };
}

/** Reads how far the archive reaches, from the target alone (R43). Returns why it can't, or null without an archive. */
export async function readArchiveReach(
  config: NodeConfig,
  machine: NodeMachine,
): Promise<ArchiveReach | string | null> {
  const { archive } = machine.get(ARCHIVE);
  if (archive === null) return null;
  const ended = new AbortController();
  try {
    // A hung mount heeds no signal.
    const limits = { clock: systemClock(), timeoutMs: REACH_TIMEOUT_MS };
    const read = await withTimeout(readReach(config, machine, archive, ended.signal), limits);
    return read?.value ?? `${archive.target} does not answer`;
  } catch (error) {
    return messageOf(error);
  } finally {
    ended.abort();
  }
}
