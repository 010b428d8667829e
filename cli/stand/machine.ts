import { statfs } from "node:fs/promises";
import { existsSync } from "node:fs";
import { join } from "node:path";
import * as v from "valibot";
import {
  listNames,
  messageOf,
  pause,
  present,
  readCommandLine,
  removeIfThere,
  sendSignal,
  syncPath,
  systemClock,
} from "../../base/mod.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../../server/ha/schemas.ts";
import {
  createDemoNode,
  type DemoNodeProcess,
  type DemoPostgres,
  demoProcessesIn,
  signalAll,
} from "../demo/cluster.ts";
import { killDemoProcesses, removeDemoDirectory } from "../demo/session.ts";
import type { StandNetwork } from "./network.ts";
import {
  openDeviceFile,
  runSystemProgram,
  STAND_PORTS,
  type StandLayout,
  StandRefusal,
} from "./system.ts";

/** In a user namespace, an agent can't look into processes that have inherited the stand's capabilities. */
const WITHOUT_CAPABILITIES = [
  "setpriv",
  "--inh-caps=-all",
  "--ambient-caps=-all",
];
const VIEW_TIMEOUT_MS = 1000;
/** What a disk can do. */
export const DISK_STATES = ["ok", "full", "slow", "hang", "fail"] as const;
/** The image is sparse. */
const IMAGE_BYTES = 8 * 1024 ** 3;
/** A slow disk stalls and works in turns. */
const SLOW = { stallMs: 250, workMs: 50 };
const SECTOR_BYTES = 512;
const SEGMENT_BYTES = 16 * 1024 ** 2;
const EXT4_IOC_SHUTDOWN = 0x8004587dn;
const WITHOUT_FLUSH = 2;

/** The processes of a node that can be killed or frozen alone. */
export const MACHINE_PARTS = [
  "agent",
  "postgres",
  "checkpointer",
  "walreceiver",
  "startup",
] as const;

/** A node with its own network, disk and clock. */
export interface StandMachine {
  readonly id: number;
  readonly host: string;
  readonly directory: string;
  readonly node: DemoNodeProcess;
  readonly disk: StandDisk;
  readonly clock: StandClock;
  /** The parts that are frozen alone. */
  readonly frozen: Set<string>;
  /** The program that its next start runs. */
  program: readonly string[];
}

/** What all machines of a stand share. */
interface MachineSite {
  readonly root: string;
  readonly layout: StandLayout;
  readonly network: StandNetwork;
  readonly postgres: DemoPostgres;
  readonly program: readonly string[];
  /** The shared directory for backups; null for none. */
  readonly backups: string | null;
}

function configOf(
  { root, layout, network, backups, postgres: { account } }: MachineSite,
  { id, host, directory, clock }: StandMachine,
): string {
  const members = layout.raftPorts.map((port, at) =>
    `${at + 1}@${network.hostOf(at + 1)}:${port}`
  );
  return `[node]
id = ${id}
data_dir = ${directory}
[cluster]
name = stand
members = ${members.join(", ")}
secret_file = ${join(root, "secret")}
[raft]
listen = ${host}:${layout.raftPorts[id - 1]}
[api]
listen = ${host}:${STAND_PORTS.api}
[log]
level = ${layout.logLevel}
[postgresql]
bin_dir = ${clock.binDir}
data_dir = ${join(directory, "pg")}
listen = ${host}:${STAND_PORTS.postgres}
${account ? `os_user = ${account.name}` : ""}
on_stop = stop
public_socket = false
[postgresql.parameters]
shared_buffers = 32MB
max_wal_size = 128MB
# A killed server leaves nothing outside its directory.
dynamic_shared_memory_type = sysv
[postgresql.hba]
# Only the stand's own processes are in this network.
stand = host all postgres ${layout.network}.0/24 trust
[router]
read_write = ${host}:${STAND_PORTS.readWrite}
read_only = ${host}:${STAND_PORTS.readOnly}
${
    backups === null
      ? ""
      : `[backup]\ntarget = ${backups}\ntest_interval = 0\nkeep_for = 10min`
  }
`;
}

/** Creates a machine without starting its node. */
export async function createStandMachine(
  site: MachineSite,
  id: number,
): Promise<StandMachine> {
  const { root, network, postgres, program } = site;
  const disk = await createStandDisk(root, id);
  const clock = await createStandClock(root, id, postgres.binDir);
  const directory = join(disk.path, "node");
  const config = join(root, `node${id}.conf`);
  const command = (): string[] => [
    ...network.enter(id),
    ...Deno.uid() === 0 ? [] : WITHOUT_CAPABILITIES,
    ...clock.prefix,
    ...machine.program,
  ];
  const node = createDemoNode({
    id,
    ports: STAND_PORTS,
    root,
    config,
    directory,
    command,
  });
  const machine: StandMachine = {
    id,
    host: network.hostOf(id),
    directory,
    node,
    disk,
    clock,
    frozen: new Set(),
    program,
  };
  await Deno.writeTextFile(config, configOf(site, machine));
  return machine;
}

/** Signals one part of a node. */
export function signalMachinePart(
  { node, directory }: StandMachine,
  part: typeof MACHINE_PARTS[number],
  signal: Deno.Signal,
): void {
  const agent = node.pid();
  if (part === "agent") {
    return agent === null ? undefined : sendSignal(agent, signal);
  }
  signalAll(
    () =>
      demoProcessesIn(directory).filter((pid) =>
        part === "postgres" || readCommandLine(pid)[0]?.includes(part)
      ),
    signal,
  );
}

/** Whether the stand lets a machine work, however slowly. */
export function isMachineWhole({ node, disk, frozen }: StandMachine): boolean {
  return node.condition() === "running" && frozen.size === 0 &&
    (disk.state() === "ok" || disk.state() === "slow");
}

/** The cluster as a node sees it; null if it does not say. */
export async function fetchMachineView(
  { node, frozen }: StandMachine,
): Promise<ClusterJson | null> {
  if (node.condition() !== "running" || frozen.has("agent")) return null;
  try {
    const response = await node.ask("/v1/cluster", {
      signal: AbortSignal.timeout(VIEW_TIMEOUT_MS),
    });
    return v.parse(CLUSTER_RESPONSE, await response.json());
  } catch {
    return null;
  }
}

const LIBRARIES = [
  `/usr/lib/${Deno.build.arch}-linux-gnu`,
  "/usr/lib64",
  "/usr/lib",
].map((folder) => `${folder}/faketime/libfaketimeMT.so.1`);

/** The wall clock of a node and its PostgreSQL. As in a real jump, monotonic clocks are not affected. */
export interface StandClock {
  /** The command prefix that gives a program this clock. */
  readonly prefix: readonly string[];
  /** PostgreSQL's programs, whose server has this clock. */
  readonly binDir: string;
  offsetSeconds(): number;
  /** Takes effect within a second. */
  set(offsetSeconds: number): Promise<void>;
}

/** Creates a clock by libfaketime. Without that library, it is the machine's and refuses to be set. */
async function createStandClock(
  root: string,
  id: number,
  programs: string,
): Promise<StandClock> {
  const library = LIBRARIES.find((path) => existsSync(path));
  const file = join(root, `clock${id}`);
  let offset = 0;
  const set = async (seconds: number): Promise<void> => {
    if (!library && seconds !== 0) {
      throw new StandRefusal(
        "A clock fault needs libfaketime: install it, and start the stand again",
      );
    }
    await Deno.writeTextFile(
      `${file}.new`,
      `${seconds < 0 ? "" : "+"}${seconds}\n`,
      { mode: 0o644 },
    );
    await Deno.rename(`${file}.new`, file);
    offset = seconds;
  };
  const clock = { set, offsetSeconds: () => offset };
  if (!library) return { ...clock, prefix: [], binDir: programs };
  await set(0);
  const prefix = [
    "env",
    `LD_PRELOAD=${library}`,
    `FAKETIME_TIMESTAMP_FILE=${file}`,
    "FAKETIME_CACHE_DURATION=1",
    "FAKETIME_DONT_FAKE_MONOTONIC=1",
    "FAKETIME_DISABLE_SHM=1",
    "NO_FAKE_STAT=1",
  ];
  const binDir = join(root, `bin${id}`);
  await Deno.mkdir(binDir);
  for (const name of await listNames(programs)) {
    if (name !== "postgres") {
      await Deno.symlink(join(programs, name), join(binDir, name));
    }
  }
  // A node passes none of its environment on to PostgreSQL.
  const words = [...prefix, join(programs, "postgres")].map((word) =>
    `'${word.replaceAll("'", "'\\''")}'`
  );
  await Deno.writeTextFile(
    join(binDir, "postgres"),
    `#!/bin/sh\nexec ${words.join(" ")} "$@"\n`,
    { mode: 0o755 },
  );
  return { ...clock, prefix, binDir };
}

/** One of {@linkcode DISK_STATES}. */
export type DiskState = typeof DISK_STATES[number];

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
async function createStandDisk(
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
