/**
 * Budgets this process's file descriptors. Each listener gets a share, so that a flood of connections cannot keep the
 * node from opening its Raft log or reaching PostgreSQL.
 *
 * @module
 */
import { readKernelFile } from "./processes.ts";

/** File descriptors reserved for Raft's log, the agent, backups and outgoing connections. */
const RESERVED_FILES = 512;
const MAX_API_FILES = 4096;
const MAX_PEER_FILES = 2048;
const MAX_BRIDGE_FILES = 512;

/** Returns this process's limit of open files. Deno has raised it to the hard limit. */
export function openFileLimit(): number {
  const limits = readKernelFile("/proc/self/limits") ?? "";
  const [, softLimit] = /^Max open files +(\d+)/m.exec(limits) ?? [];
  return softLimit === undefined ? Infinity : Number(softLimit);
}

/** Divides a file descriptor limit among the listeners. The router gets what the others leave. */
export function budgetFileDescriptors(limit: number): Readonly<Record<"api" | "peers" | "bridge" | "router", number>> {
  const free = Math.max(limit - RESERVED_FILES, limit / 2);
  const share = (fraction: number, max: number): number => Math.min(Math.floor(free * fraction), max);
  const api = share(1 / 4, MAX_API_FILES);
  const peers = share(1 / 8, MAX_PEER_FILES);
  const bridge = share(1 / 8, MAX_BRIDGE_FILES);
  return { api, peers, bridge, router: Math.floor(free) - api - peers - bridge };
}
