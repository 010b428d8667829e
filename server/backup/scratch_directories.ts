/**
 * Where a node puts temporary instances: one for test restores, and one that an operator opens as a preview.
 *
 * @module
 */
import { access, constants } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { currentUserAndGroup, nullIfMissing } from "../../base/mod.ts";
import { InsufficientSpace, type TemporaryServerOptions } from "../../pg/backup/postgres/mod.ts";
import type { Binaries, Instance } from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logAtDebug } from "../platform/observe/logger.ts";

/**
 * The temporary instances share a socket directory, so each needs its own port number to name its Unix socket. Number 1
 * is taken by the first start of a new database.
 */
const SOCKET_NUMBERS = { test: 2, preview: 3 };

/** Returns the real path from which the names of a node's temporary directories are derived. */
async function scratchPrefix(
  { cluster, node, backup, postgresql }: NodeConfig,
): Promise<string> {
  const { scratchDir } = backup;
  const { dataDir } = postgresql;
  if (scratchDir === null) {
    // The data directory may not exist yet. Then only its parent can be resolved.
    const existing = await nullIfMissing(Deno.realPath(dataDir));
    return existing ?? join(await Deno.realPath(dirname(dataDir)), basename(dataDir));
  }

  // An unusable directory must fail only the restore, in requireScratchDirectory(), and not the node's other work.
  const resolved = await Deno.realPath(scratchDir).catch(logAtDebug("Could not resolve the scratch directory"));
  // Several nodes may share the directory.
  return join(resolved ?? scratchDir, `${cluster.name}-${node.id}`);
}

/** Where a node keeps a temporary instance: in `scratch_dir`, or else beside its data directory. */
export async function temporaryDestinationOf(
  config: NodeConfig,
  { instance, binaries }: { readonly instance: Pick<Instance, "data">; readonly binaries: Binaries },
  use: "test" | "preview",
): Promise<Omit<TemporaryServerOptions, "signal" | "onProgress">> {
  return {
    binaries,
    socketDir: instance.data.socketDir,
    parameters: config.postgresql.parameters,
    port: SOCKET_NUMBERS[use],
    purpose: "temporary",
    dataDir: `${await scratchPrefix(config)}.pgraft-${use}`,
  };
}

/**
 * Throws unless the scratch directory is writable. It is never created: if its disk is not mounted, the restore would
 * fill the parent file system.
 */
export async function requireScratchDirectory({ dataDir }: Pick<TemporaryServerOptions, "dataDir">): Promise<void> {
  const directory = dirname(dataDir);
  await access(directory, constants.W_OK | constants.X_OK).catch((cause) => {
    throw new InsufficientSpace(
      `User ${currentUserAndGroup().user} cannot write to ${directory}. ` +
        "Create the directory with that owner, or choose another with scratch_dir in [backup] or --dir",
      { cause },
    );
  });
}

/** Takes the lock that allows one restore or preview per node. It is released when `stack` is disposed of. */
export async function lockRestore(
  { socketDir }: Pick<TemporaryServerOptions, "socketDir">,
  stack: DisposableStack,
): Promise<void> {
  const lock = stack.use(await Deno.open(join(socketDir, "restore.lock"), { create: true, write: true }));
  if (!await lock.tryLock(true)) {
    throw new Error("Another restore or temporary instance is running on this node. Stop it first");
  }
}
