import { join } from "node:path";
import { findAccount } from "../../../base/mod.ts";
import { runAsNodeUser, until } from "../nodes/mod.ts";
import { findProgram } from "../programs.ts";
import type { PgNode } from "./node.ts";
import type { FaultUnderLoad } from "./scenario_kit.ts";

/**
 * Kills the primary after it commits transactions that no standby has. The standbys are killed first, because frozen
 * standbys would still find the WAL in their socket buffers. The rows belong to writer 0, which no ledger uses.
 */
export async function killWithUnreplicatedWal(
  { cluster, before: { primary } }: FaultUnderLoad,
  count: number,
  sql = "insert into ledger values (0, 0)",
): Promise<void> {
  const standbys = await cluster.standbys();
  await Promise.all(standbys.map((standby) => standby.kill()));
  for (let left = count; left > 0; left--) {
    await primary.queryLocally(`set synchronous_commit = local; ${sql}`, 60_000);
  }
  await primary.kill();
  for (const standby of standbys) standby.restart();
}

/** Starts a dead node's server as an operator would; returns its socket's directory. */
export async function startByHand({ dataDir, port }: PgNode): Promise<string> {
  // PostgreSQL ignores a stale lock file only if its PID is free, but a zombie may still hold the PID.
  await Deno.remove(`${dataDir}/postmaster.pid`);
  const log = `${dataDir}/by_hand.log`;
  const options = `-p ${port} -h 127.0.0.1 -k ${dataDir}`;
  try {
    await runAsNodeUser(findProgram("pg_ctl"), "start", "-D", dataDir, "-o", options, "-l", log);
  } catch (cause) {
    throw new Error(await Deno.readTextFile(log), { cause });
  }
  return dataDir;
}

/** Waits until an agent's output since its last start matches a pattern. */
export async function untilLogged(node: PgNode, pattern: RegExp): Promise<void> {
  await until(() => pattern.test(node.agent.process().output()) || null, { what: `node ${node.id} writes ${pattern}` });
}

/** Returns a user's uid and gid. Null if the user does not exist or this process is not root. */
export function ownerOf(name: string): { uid: number; gid: number } | null {
  const account = Deno.uid() === 0 ? findAccount(name) : null;
  return account && { uid: account.uid, gid: account.gid };
}

/** Lists a directory recursively, with modification times. */
export async function listing(directory: string): Promise<string[]> {
  const found: string[] = [];
  for await (const entry of Deno.readDir(directory)) {
    const path = join(directory, entry.name);
    const { mtime } = await Deno.lstat(path);
    found.push(`${path} ${mtime?.toISOString()}`);
    if (entry.isDirectory) found.push(...await listing(path));
  }
  return found.sort();
}
