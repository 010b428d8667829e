import { statfs } from "node:fs/promises";
import { join } from "node:path";
import {
  listNames,
  messageOf,
  pause,
  present,
  removeIfThere,
  syncPath,
  systemClock,
} from "../../base/mod.ts";
import { killDemoProcesses, removeDemoDirectory } from "../demo/directory.ts";
import { openDeviceFile, runSystemProgram, StandRefusal } from "./system.ts";

/** What a disk can do. */
export const DISK_STATES = ["ok", "full", "slow", "hang", "fail"] as const;
/** One of {@linkcode DISK_STATES}. */
export type DiskState = typeof DISK_STATES[number];

/** The image is sparse. */
const IMAGE_BYTES = 8 * 1024 ** 3;
/** A slow disk stalls and works in turns. */
const SLOW = { stallMs: 250, workMs: 50 };
const SECTOR_BYTES = 512;
const SEGMENT_BYTES = 16 * 1024 ** 2;
const EXT4_IOC_SHUTDOWN = 0x8004587dn;
const WITHOUT_FLUSH = 2;

/** The file system of one node. */
export interface StandDisk {
  readonly path: string;
  state(): DiskState;
  /** A failed disk is mounted anew, so nothing may use it any more. What was not synced is then gone. */
  set(state: DiskState): Promise<void>;
}

async function mount(path: string): Promise<void> {
  await runSystemProgram(
    "mount",
    "-o",
    "loop,noatime,nosuid,nodev,discard",
    `${path}.img`,
    path,
  );
}

/** Returns why the directory can't get a file system of its own, or null once it has one. */
async function makeFileSystem(path: string): Promise<string | null> {
  if (Deno.uid() !== 0) {
    return "Disk faults need root: start the stand with sudo";
  }
  try {
    using image = await Deno.open(`${path}.img`, {
      write: true,
      createNew: true,
      mode: 0o600,
    });
    await image.truncate(IMAGE_BYTES);
    await runSystemProgram("mkfs.ext4", "-q", "-m0", `${path}.img`);
    await mount(path);
    return null;
  } catch (error) {
    return `Disk faults need e2fsprogs and loop devices: ${messageOf(error)}`;
  }
}

async function setFrozen(path: string, isFrozen: boolean): Promise<void> {
  await runSystemProgram(
    "fsfreeze",
    isFrozen ? "--freeze" : "--unfreeze",
    path,
  );
}

async function stallInTurns(path: string, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    await setFrozen(path, true);
    await pause(systemClock(), SLOW.stallMs, signal);
    await setFrozen(path, false);
    await pause(systemClock(), SLOW.workMs, signal);
  }
}

/** Starts a fault, and returns the function that ends it. */
async function breakDisk(
  path: string,
  state: Exclude<DiskState, "ok">,
): Promise<() => Promise<void>> {
  switch (state) {
    case "full": {
      const filler = join(path, "filler");
      // It fails when it has taken the last block.
      await runSystemProgram("fallocate", "-l", String(IMAGE_BYTES), filler)
        .catch(async (error) => {
          const { bavail, blocks } = await statfs(path);
          if (bavail > blocks / 10) throw error;
        });
      return async () => {
        await removeIfThere(filler);
        // A power failure must not bring it back.
        await syncPath(path);
      };
    }
    case "hang":
      await setFrozen(path, true);
      return () => setFrozen(path, false);
    case "slow": {
      const ending = new AbortController();
      const stalling = stallInTurns(path, ending.signal);
      return () => {
        ending.abort();
        return stalling;
      };
    }
    case "fail": {
      using directory = openDeviceFile(path, 0);
      if (
        directory.ioctl(EXT4_IOC_SHUTDOWN, Uint32Array.of(WITHOUT_FLUSH)) < 0
      ) throw new StandRefusal("This kernel can't make ext4 fail");
      return async () => {
        await killDemoProcesses(path);
        await runSystemProgram("umount", path);
        await mount(path);
      };
    }
  }
}

/** Whether a directory is the root of a file system. A fault must never hit the machine's own. */
async function isMounted(path: string): Promise<boolean> {
  const mounts = await Deno.readTextFile("/proc/self/mounts");
  return mounts.includes(` ${path.replaceAll(" ", "\\040")} ext4 `);
}

/** Creates a node's disk: ext4 on a loop device, or else a plain directory that refuses faults. */
export async function createStandDisk(
  root: string,
  id: number,
): Promise<StandDisk> {
  const path = join(root, `disk${id}`);
  await Deno.mkdir(path);
  const whyPlain = await makeFileSystem(path);
  await Deno.chmod(path, 0o755);
  let fault:
    | { readonly state: DiskState; readonly mend: () => Promise<void> }
    | null = null;
  return {
    path,
    state: () => fault?.state ?? "ok",
    async set(state): Promise<void> {
      await fault?.mend();
      fault = null;
      if (state === "ok") return;
      if (!await isMounted(path)) {
        throw new StandRefusal(
          whyPlain ?? `${path} is no longer mounted: start the stand again`,
        );
      }
      fault = { state, mend: await breakDisk(path, state) };
    },
  };
}

/** Removes a stand's processes, mounts and files, also those of one that was killed. */
export async function removeStandDirectory(root: string): Promise<void> {
  const disks: string[] = [];
  for (
    const name of (await listNames(root)).filter((one) => one.endsWith(".img"))
  ) {
    const path = join(root, name.slice(0, -".img".length));
    // The mounts of a killed stand are in its own namespace. A second mount reaches the same file system.
    if (!await isMounted(path)) await mount(path).catch(() => {});
    if (await isMounted(path)) disks.push(path);
  }
  // A process that waits for a frozen disk can't be killed. Most disks are not frozen, and say so.
  for (const path of disks) await setFrozen(path, false).catch(() => {});
  await killDemoProcesses(root);
  for (const path of disks) await runSystemProgram("umount", "--lazy", path);
  await removeDemoDirectory(root);
}

/** Zeroes the sector that follows a position in the WAL of a stopped server. */
export async function damageWal(dataDir: string, lsn: number): Promise<void> {
  const at = Math.ceil(lsn / SECTOR_BYTES) * SECTOR_BYTES;
  const hex = (value: number): string =>
    Math.floor(value).toString(16).toUpperCase().padStart(8, "0");
  const suffix = hex(at / 2 ** 32) + hex(at % 2 ** 32 / SEGMENT_BYTES);
  const names = await listNames(join(dataDir, "pg_wal"));
  const name = present(
    names.sort().findLast((one) => one.endsWith(suffix)),
    "the segment",
  );
  using file = await Deno.open(join(dataDir, "pg_wal", name), { write: true });
  await file.seek(at % SEGMENT_BYTES, Deno.SeekMode.Start);
  await file.write(new Uint8Array(SECTOR_BYTES));
}
