import { existsSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import {
  listNames,
  messageOf,
  pause,
  present,
  quoteShellWord,
  readCommandLine,
  removeIfExists,
  syncPath,
  systemClock,
} from "../../base/mod.ts";
import { removeLabDirectory } from "../../cli/lab/directory.ts";
import type { LabNode } from "../../cli/lab/node.ts";
import { killProcesses, postgresProcessesIn, signalAll } from "../../cli/lab/processes.ts";
import { LabSession, type Rows } from "../../cli/lab/session.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import { openDeviceFile, runSystemProgram, STAND_PORTS, StandRefusal } from "./system.ts";

/** In a user namespace, an agent can't read /proc of processes that have inherited the stand's capabilities. */
const WITHOUT_CAPABILITIES = ["setpriv", "--inh-caps=-all", "--ambient-caps=-all"];
const VIEW_TIMEOUT_MS = 1000;
/** The states of a simulated disk. */
export const DISK_STATES = ["ok", "full", "slow", "hang", "fail"] as const;
/** The image is sparse. */
const IMAGE_BYTES = 8 * 1024 ** 3;
/** A slow disk alternates between stalling and working. */
const SLOW_DISK_STALL_MS = 250;
const SLOW_DISK_WORK_MS = 50;
const SECTOR_BYTES = 512;
const SEGMENT_BYTES = 16 * 1024 ** 2;
const EXT4_IOC_SHUTDOWN = 0x8004587dn;
const WITHOUT_FLUSH = 2;

/** The processes of a node that can be killed or frozen alone. */
export const MACHINE_PARTS = ["agent", "postgres", "checkpointer", "walreceiver", "startup"] as const;

export type MachinePart = typeof MACHINE_PARTS[number];
type DiskState = typeof DISK_STATES[number];

/** A node with its own network, disk and clock. */
export class StandMachine implements AsyncDisposable {
  /** The parts that are frozen alone. */
  readonly frozen = new Set<MachinePart>();
  /** The command prefix that gives a program this machine's network and clock. */
  readonly #prefix: readonly string[];

  constructor(
    readonly node: LabNode,
    readonly disk: StandDisk,
    readonly clock: StandClock,
    enter: readonly string[],
  ) {
    this.#prefix = [...enter, ...Deno.uid() === 0 ? [] : WITHOUT_CAPABILITIES, ...clock.prefix];
  }

  get id(): number {
    return this.node.id;
  }

  /** Whether the machine can make progress, however slowly. */
  get isWhole(): boolean {
    return this.node.condition === "running" && this.frozen.size === 0 && ["ok", "slow"].includes(this.disk.state);
  }

  /** Sets the program that its next start runs. */
  install(program: readonly string[]): void {
    this.node.command = [...this.#prefix, ...program];
  }

  /** The cluster as its node sees it; null if the node does not answer. */
  async view(): Promise<ClusterJson | null> {
    return this.frozen.has("agent") ? null : await this.node.view(VIEW_TIMEOUT_MS);
  }

  connect(port = STAND_PORTS.postgres): LabSession {
    return new LabSession({ host: this.node.host, port });
  }

  async query(text: string, timeoutMs: number): Promise<Rows> {
    using session = this.connect();
    return await session.run(text, timeoutMs);
  }

  start(): void {
    if (!this.node.pid) this.node.start();
  }

  signalPart(part: MachinePart, signal: "SIGKILL" | "SIGSTOP"): void {
    if (part === "agent") this.node.signalAgent(signal);
    else if (part === "postgres") this.node.signalPostgres(signal);
    else {
      const hasTitle = (pid: number): boolean => readCommandLine(pid)[0]?.includes(part) ?? false;
      signalAll(() => postgresProcessesIn(this.node.directory).filter(hasTitle), signal);
    }
    if (signal === "SIGSTOP") this.frozen.add(part);
    else this.frozen.delete(part);
  }

  thaw(): void {
    this.node.thaw();
    this.frozen.clear();
  }

  async kill(): Promise<void> {
    await this.node.kill();
    await killProcesses(this.node.directory);
    this.frozen.clear();
  }

  /** A machine needs a reboot after its disk has failed. */
  async setDisk(state: DiskState): Promise<void> {
    const hasFailed = this.disk.state === "fail";
    if (hasFailed) await this.kill();
    await this.disk.set(state);
    if (hasFailed) this.start();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.disk.state !== "fail") await this.disk.set("ok");
    await this.node.kill();
  }
}

const FAKETIME_LIBRARY = [`/usr/lib/${Deno.build.arch}-linux-gnu`, "/usr/lib64", "/usr/lib"].map((folder) =>
  `${folder}/faketime/libfaketimeMT.so.1`
).find((path) => existsSync(path));

/**
 * The wall clock of a node and its PostgreSQL. As in a real jump, monotonic clocks are not affected. Without
 * libfaketime it is the host's clock, and can't be set.
 */
export class StandClock {
  offsetSeconds = 0;
  /** The command prefix that gives a program this clock. */
  readonly prefix: readonly string[];
  readonly #file: string;

  constructor(file: string, isSettable = true) {
    this.#file = file;
    this.prefix = !FAKETIME_LIBRARY || !isSettable ? [] : [
      "env",
      `LD_PRELOAD=${FAKETIME_LIBRARY}`,
      `FAKETIME_TIMESTAMP_FILE=${file}`,
      "FAKETIME_CACHE_DURATION=1",
      "FAKETIME_DONT_FAKE_MONOTONIC=1",
      "FAKETIME_DISABLE_SHM=1",
      "NO_FAKE_STAT=1",
    ];
  }

  /** Takes effect within a second. */
  async set(seconds: number): Promise<void> {
    if (this.prefix.length === 0 && seconds !== 0) {
      throw new StandRefusal("A clock fault needs libfaketime: install it, and start the stand again");
    }
    await Deno.writeTextFile(`${this.#file}.new`, `${seconds < 0 ? "" : "+"}${seconds}\n`, { mode: 0o644 });
    await Deno.rename(`${this.#file}.new`, this.#file);
    this.offsetSeconds = seconds;
  }

  /**
   * Returns a bin directory whose `postgres` uses this clock. It needs a wrapper, because a node passes no environment
   * on.
   */
  async wrapPrograms(programs: string, binDir: string): Promise<string> {
    if (this.prefix.length === 0) return programs;
    await this.set(0);
    await Deno.mkdir(binDir);
    for (const name of await listNames(programs)) {
      if (name !== "postgres") await Deno.symlink(join(programs, name), join(binDir, name));
    }
    const line = [...this.prefix, join(programs, "postgres")].map(quoteShellWord).join(" ");
    await Deno.writeTextFile(join(binDir, "postgres"), `#!/bin/sh\nexec ${line} "$@"\n`, { mode: 0o755 });
    return binDir;
  }
}

async function mount(path: string): Promise<void> {
  await runSystemProgram("mount", "-o", "loop,noatime,nosuid,nodev,discard", `${path}.img`, path);
}

/** Returns why the directory can't get a file system of its own, or null once it has one. */
async function makeFileSystem(path: string): Promise<string | null> {
  if (Deno.uid() !== 0) return "Disk faults need root: start the stand with sudo";
  try {
    using image = await Deno.open(`${path}.img`, { write: true, createNew: true, mode: 0o600 });
    await image.truncate(IMAGE_BYTES);
    await runSystemProgram("mkfs.ext4", "-q", "-m0", `${path}.img`);
    await mount(path);
    return null;
  } catch (error) {
    return `Disk faults need e2fsprogs and loop devices: ${messageOf(error)}`;
  }
}

async function setFrozen(path: string, isFrozen: boolean): Promise<void> {
  await runSystemProgram("fsfreeze", isFrozen ? "--freeze" : "--unfreeze", path);
}

async function stallInTurns(path: string, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    await setFrozen(path, true);
    await pause(systemClock(), SLOW_DISK_STALL_MS, signal);
    await setFrozen(path, false);
    await pause(systemClock(), SLOW_DISK_WORK_MS, signal);
  }
}

/** Starts a fault, and returns the function that ends it. */
async function breakDisk(path: string, state: Exclude<DiskState, "ok">): Promise<() => Promise<void>> {
  switch (state) {
    case "full": {
      const filler = join(path, "filler");
      // fallocate is expected to fail once it has taken the last block.
      await runSystemProgram("fallocate", "-l", String(IMAGE_BYTES), filler).catch(async (error) => {
        const { bavail, blocks } = await statfs(path);
        if (bavail > blocks / 10) throw error;
      });
      return async () => {
        await removeIfExists(filler);
        // Sync the removal, so that a power failure does not undo it.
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
      if (directory.ioctl(EXT4_IOC_SHUTDOWN, Uint32Array.of(WITHOUT_FLUSH)) < 0) {
        throw new StandRefusal("This kernel can't make ext4 fail");
      }
      return async () => {
        await killProcesses(path);
        await runSystemProgram("umount", path);
        await mount(path);
      };
    }
  }
}

/** Whether a directory is a mount point. A fault must never hit the host's own file system. */
async function isMounted(path: string): Promise<boolean> {
  const mounts = await Deno.readTextFile("/proc/self/mounts");
  return mounts.includes(` ${path.replaceAll(" ", "\\040")} ext4 `);
}

/** The file system of one node: ext4 on a loop device, or else a plain directory that refuses faults. */
export class StandDisk {
  state: DiskState = "ok";
  #whyPlain: string | null = null;
  #mend: (() => Promise<void>) | null = null;

  constructor(readonly path: string) {}

  async create(): Promise<void> {
    await Deno.mkdir(this.path);
    this.#whyPlain = await makeFileSystem(this.path);
    await Deno.chmod(this.path, 0o755);
  }

  /** A failed disk is remounted, so nothing may still use it. Unsynced data is lost. */
  async set(state: DiskState): Promise<void> {
    await this.#mend?.();
    this.#mend = null;
    this.state = "ok";
    if (state === "ok") return;
    if (!await isMounted(this.path)) {
      throw new StandRefusal(this.#whyPlain ?? `${this.path} is no longer mounted: start the stand again`);
    }
    this.#mend = await breakDisk(this.path, state);
    this.state = state;
  }
}

/** Removes a stand's processes, mounts and files, also those of one that was killed. */
export async function removeStandDirectory(root: string): Promise<void> {
  const disks: string[] = [];
  for (const name of (await listNames(root)).filter((one) => one.endsWith(".img"))) {
    const path = join(root, name.slice(0, -".img".length));
    // The mounts of a killed stand are in its own namespace. A second mount reaches the same file system.
    if (!await isMounted(path)) await mount(path).catch(() => {});
    if (await isMounted(path)) disks.push(path);
  }
  // A process that waits for a frozen disk can't be killed. Thawing a disk that is not frozen fails harmlessly.
  for (const path of disks) await setFrozen(path, false).catch(() => {});
  await killProcesses(root);
  for (const path of disks) await runSystemProgram("umount", "--lazy", path);
  await removeLabDirectory(root);
}

/** Zeroes the sector that follows a position in the WAL of a stopped server. */
export async function damageWal(dataDir: string, lsn: number): Promise<void> {
  const at = Math.ceil(lsn / SECTOR_BYTES) * SECTOR_BYTES;
  const hex = (value: number): string => Math.floor(value).toString(16).toUpperCase().padStart(8, "0");
  const suffix = hex(at / 2 ** 32) + hex(at % 2 ** 32 / SEGMENT_BYTES);
  const names = await listNames(join(dataDir, "pg_wal"));
  const name = present(names.sort().findLast((one) => one.endsWith(suffix)), "the segment");
  using file = await Deno.open(join(dataDir, "pg_wal", name), { write: true });
  await file.seek(at % SEGMENT_BYTES, Deno.SeekMode.Start);
  await file.write(new Uint8Array(SECTOR_BYTES));
}
