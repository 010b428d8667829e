import { basename, dirname, join } from "node:path";
import { nullIfMissing } from "../../base/mod.ts";
import type { TemporaryServerSite } from "../../pg/backup/mod.ts";
import type { LocalPostgres } from "../ha/local_postgres.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";

/** The numbers of the sockets. Number 1 is that of a new database's first start. */
const SOCKET_NUMBERS = { test: 2, preview: 3 };

/** Where a node keeps a temporary copy: beside its data directory. */
export async function temporarySiteOf(
  config: NodeConfig,
  { instance, binaries }: LocalPostgres,
  use: "test" | "preview",
): Promise<Omit<TemporaryServerSite, "signal" | "onProgress">> {
  const socketDir = instance.data.socketDir;
  const { dataDir, parameters } = config.postgresql;
  const real = await nullIfMissing(Deno.realPath(dataDir)) ??
    join(await Deno.realPath(dirname(dataDir)), basename(dataDir));
  return {
    binaries,
    socketDir,
    parameters,
    port: SOCKET_NUMBERS[use],
    purpose: "temporary",
    dataDir: `${real}.pgraft-${use}`,
  };
}
