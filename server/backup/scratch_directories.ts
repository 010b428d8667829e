import { access, constants } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { currentUserAndGroup, nullIfMissing } from "../../base/mod.ts";
import { InsufficientSpace, type TemporaryServerOptions } from "../../pg/backup/postgres/mod.ts";
import type { Binaries, Instance } from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";

/** The numbers of the sockets. Number 1 is that of a new database's first start. */
const SOCKET_NUMBERS = { test: 2, preview: 3 };

/** Where a node keeps a temporary copy: in `scratch_dir`, or else beside its data directory. */
export async function temporaryDestinationOf(
  { cluster, node, backup: { scratchDir }, postgresql: { dataDir, parameters } }: NodeConfig,
  { instance, binaries }: { readonly instance: Pick<Instance, "data">; readonly binaries: Binaries },
  use: "test" | "preview",
): Promise<Omit<TemporaryServerOptions, "signal" | "onProgress">> {
  // Several nodes may share a scratch directory. One that is missing fails the restore, and not the node's other work.
  const real = scratchDir === null
    ? await nullIfMissing(Deno.realPath(dataDir)) ?? join(await Deno.realPath(dirname(dataDir)), basename(dataDir))
    : join(await Deno.realPath(scratchDir).catch(() => scratchDir), `${cluster.name}-${node.id}`);
  return {
    binaries,
    socketDir: instance.data.socketDir,
    parameters,
    port: SOCKET_NUMBERS[use],
    purpose: "temporary",
    dataDir: `${real}.pgraft-${use}`,
  };
}

/** It is not made, because a disk that is not mounted would leave the copy on the one below. */
export async function requireScratchDirectory({ dataDir }: Pick<TemporaryServerOptions, "dataDir">): Promise<void> {
  const directory = dirname(dataDir);
  await access(directory, constants.W_OK | constants.X_OK).catch(() => {
    throw new InsufficientSpace(
      `${currentUserAndGroup().user} can't write to ${directory}: make that directory and chown it, or choose another with scratch_dir in [backup] or --dir`,
    );
  });
}

/** Keeps a second restore or preview off the node, until `held` is disposed of. */
export async function lockRestore(
  { socketDir }: Pick<TemporaryServerOptions, "socketDir">,
  held: DisposableStack,
): Promise<void> {
  const lock = held.use(await Deno.open(join(socketDir, "restore.lock"), { create: true, write: true }));
  if (!await lock.tryLock(true)) throw new Error("Another restore or preview runs on this node: end it first");
}
