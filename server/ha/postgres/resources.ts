import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pathExists, readMemoryLimit } from "../../../base/mod.ts";
import { type Binaries, findBinaries } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { Machine } from "./tuning.ts";

/** Where distributions keep PostgreSQL's libraries, seen from its programs. Few servers have pg_config to ask. */
const LIBRARY_PLACES = ["../lib", "../lib/postgresql", "../lib64/pgsql"];

/** Virtual disks claim to rotate whatever is behind them, and that is mostly flash. */
async function isRotating(path: string): Promise<boolean> {
  const { dev } = await Deno.stat(path);
  const device = await Deno.realPath(`/sys/dev/block/${dev >> 8 & 0xfff}:${dev & 0xff | dev >> 12 & 0xfff00}`);
  const disk = await pathExists(join(device, "partition")) ? dirname(device) : device;
  return !/virtio|vbd|vmbus/i.test(disk) && Number(await Deno.readTextFile(join(disk, "queue/rotational"))) === 1;
}

async function hasStatements(binDir: string): Promise<boolean> {
  const real = dirname(await Deno.realPath(join(binDir, "postgres")));
  const found = await Promise.all(
    LIBRARY_PLACES.map((place) => pathExists(join(real, place, "pg_stat_statements.so"))),
  );
  return found.includes(true);
}

/** Measures a node's share of this machine. Its data directory need not exist yet. */
export async function measureMachine({ postgresql }: NodeConfig, binaries?: Binaries): Promise<Machine> {
  const { memory, nodesPerMachine: nodes, binDir, version } = postgresql;
  const path = await nearestExisting(postgresql.dataDir);
  const walPath = await nearestExisting(postgresql.walDir ?? path);
  const sizeOf = (path: string): Promise<number> => statfs(path).then(({ blocks, bsize }) => blocks * bsize);
  const total = Math.min(Deno.systemMemoryInfo().total, await readMemoryLimit());
  const dir = binaries?.dir ?? binDir ?? (await findBinaries(null, version).catch(() => null))?.dir;
  return {
    memoryBytes: Math.min(total, memory ?? Math.floor(total / nodes)),
    cores: Math.ceil(navigator.hardwareConcurrency / nodes),
    diskBytes: Math.floor(await sizeOf(walPath) / nodes),
    shmBytes: await sizeOf("/dev/shm").catch(() => 0) || total,
    isRotating: await isRotating(path).catch(() => false),
    hasStatements: dir ? await hasStatements(dir).catch(() => null) : null,
  };
}

async function nearestExisting(path: string): Promise<string> {
  return await pathExists(path).catch(() => false) ? path : nearestExisting(dirname(path));
}
