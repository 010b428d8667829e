/**
 * Measures the memory, CPUs and disks that are available to this node, as input for tuning.ts. A property that the
 * system does not expose, as in many containers, gets a neutral default.
 *
 * @module
 */
import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { messageOf, nullIfSystemError, pathExists, readMemoryLimit } from "../../../base/mod.ts";
import { type Binaries, findBinaries } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { Machine } from "./tuning.ts";

/** Where distributions keep PostgreSQL's libraries, relative to its binaries. Few servers have pg_config. */
const LIBRARY_DIRECTORIES = ["../lib", "../lib/postgresql", "../lib64/pgsql"];

/** Whether a path is on a rotating disk. Virtual disks claim to rotate, but are mostly backed by flash. */
async function isRotating(path: string): Promise<boolean> {
  const { dev } = await Deno.stat(path);
  // Decode the device number as major(3) and minor(3) do.
  const major = (dev >> 8) & 0xfff;
  const minor = (dev & 0xff) | ((dev >> 12) & 0xfff00);
  const device = await Deno.realPath(`/sys/dev/block/${major}:${minor}`);
  // In sysfs, only the whole disk has a queue. A partition is a subdirectory of it.
  const disk = await pathExists(join(device, "partition")) ? dirname(device) : device;
  const isVirtual = /virtio|vbd|vmbus/i.test(disk);
  if (isVirtual) return false;
  return Number(await Deno.readTextFile(join(disk, "queue/rotational"))) === 1;
}

/** Whether the library of pg_stat_statements is installed. */
async function hasStatements(binDir: string): Promise<boolean> {
  const realBinDir = dirname(await Deno.realPath(join(binDir, "postgres")));
  const matches = await Promise.all(
    LIBRARY_DIRECTORIES.map((directory) => pathExists(join(realBinDir, directory, "pg_stat_statements.so"))),
  );
  return matches.includes(true);
}

/** Measures a node's share of this machine. Its data directory need not exist yet. */
export async function measureMachine({ postgresql }: NodeConfig, binaries?: Binaries): Promise<Machine> {
  const { memory, nodesPerMachine } = postgresql;
  const dataPath = await nearestExisting(postgresql.dataDir);
  const walPath = await nearestExisting(postgresql.walDir ?? dataPath);
  const totalMemory = Math.min(Deno.systemMemoryInfo().total, await readMemoryLimit());
  const binDir = binaries?.dir ?? postgresql.binDir ?? await findBinDir(postgresql.version);

  // These probes only refine the tuning, so no failure in them may prevent a bootstrap.
  const shmBytes = await fileSystemBytes("/dev/shm").catch(logUnknown);
  const rotates = await isRotating(dataPath).catch(logUnknown);
  const hasLibrary = binDir ? await hasStatements(binDir).catch(logUnknown) : null;
  return {
    // The configured `memory` replaces the equal share, but cannot exceed what the machine has.
    memoryBytes: Math.min(totalMemory, memory ?? Math.floor(totalMemory / nodesPerMachine)),
    cores: Math.ceil(navigator.hardwareConcurrency / nodesPerMachine),
    diskBytes: Math.floor(await fileSystemBytes(walPath) / nodesPerMachine),
    // A tmpfs without a limit reports a size of 0. Treat an unknown size as unlimited too.
    shmBytes: shmBytes || totalMemory,
    isRotating: rotates ?? false,
    hasStatements: hasLibrary,
  };
}

/** Returns null if no usable PostgreSQL is installed yet. */
async function findBinDir(major: number | null): Promise<string | null> {
  const binaries = await findBinaries(null, major).catch(logUnknown);
  return binaries?.dir ?? null;
}

async function fileSystemBytes(path: string): Promise<number> {
  const { blocks, bsize } = await statfs(path);
  return blocks * bsize;
}

function logUnknown(error: unknown): null {
  logger("postgresql").debug("Could not inspect this host's storage or PostgreSQL installation", {
    reason: messageOf(error),
  });
  return null;
}

/** Returns the path, or its nearest ancestor that exists and is accessible. */
async function nearestExisting(path: string): Promise<string> {
  const exists = await pathExists(path).catch(nullIfSystemError);
  return exists ? path : nearestExisting(dirname(path));
}
