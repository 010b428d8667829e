import { join } from "node:path";
import { nullIfSystemError, pathExists, randomId } from "../../../base/mod.ts";
import { pidsInDirectory } from "../../kits/postgres/processes.ts";

const BLKIO = "/sys/fs/cgroup/blkio";
/** The baseline of an AWS gp3 volume. */
export const DISK_LIMITS = { iops: 3000, bytesPerSecond: 125_000_000 };

/**
 * Gives each server its own slow disk, with cgroup v1. Only reads are limited, because that version does not attribute
 * buffered writes to a cgroup. Disposal lifts the limits.
 */
export async function limitDisks(dataDirs: readonly string[]): Promise<AsyncDisposable> {
  if (!await pathExists(BLKIO)) throw new Error(`Limiting the disk needs root, and cgroup v1 at ${BLKIO}`);
  await using stack = new AsyncDisposableStack();
  for (const dataDir of dataDirs) {
    const { dev } = await Deno.stat(dataDir);
    const device = `${(dev >> 8) & 0xfff}:${dev & 0xff}`;
    const group = join(BLKIO, `pgraft-${randomId()}`);
    await Deno.mkdir(group);
    stack.defer(() => removeGroup(group));
    await Deno.writeTextFile(join(group, "blkio.throttle.read_iops_device"), `${device} ${DISK_LIMITS.iops}`);
    await Deno.writeTextFile(join(group, "blkio.throttle.read_bps_device"), `${device} ${DISK_LIMITS.bytesPerSecond}`);
    await moveProcesses(pidsInDirectory(dataDir), group);
  }
  return stack.move();
}

async function moveProcesses(pids: readonly (number | string)[], group: string): Promise<void> {
  // A process may have exited.
  for (const pid of pids) await Deno.writeTextFile(join(group, "cgroup.procs"), String(pid)).catch(nullIfSystemError);
}

async function removeGroup(group: string): Promise<void> {
  while (true) {
    const pids = (await Deno.readTextFile(join(group, "cgroup.procs"))).split("\n").filter(Boolean);
    if (pids.length === 0) return await Deno.remove(group);
    await moveProcesses(pids, BLKIO);
  }
}
