/**
 * Opens a point in time as a read-only temporary instance, from which an operator can copy lost data while the cluster
 * keeps running.
 *
 * @module
 */
import { join } from "node:path";
import { systemClock, withTimeout } from "../../../base/mod.ts";
import {
  requireRestoreSpace,
  startTemporaryServer,
  type TemporaryServer,
  type TemporaryServerOptions,
} from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { TemporaryInstance, type TemporaryInstanceOptions } from "./temporary_instance.ts";

const SPACE_CHECK_INTERVAL_MS = 5000;
/** A forgotten preview ends after this time, and frees its disk space. */
const MAX_PREVIEW_MS = 7 * 86_400_000;

/** How to connect to a preview. */
export interface OpenPreview {
  readonly socketDir: string;
  readonly port: number;
  readonly superuser: string;
  /** A description of the restored state. */
  readonly text: string;
  /** The database that was requested, or that contains the dropped table. */
  readonly database: string | null;
  /** The dropped table, as a qualified SQL name. */
  readonly table: string | null;
}

/** Waits for the signal or the time limit. Throws if PostgreSQL exits or the disk is nearly full. */
async function keepOpen(server: TemporaryServer, destination: TemporaryServerOptions): Promise<void> {
  const limits = { clock: systemClock(), timeoutMs: SPACE_CHECK_INTERVAL_MS, signal: destination.signal };
  for (let leftMs = MAX_PREVIEW_MS; leftMs > 0 && !destination.signal.aborted; leftMs -= SPACE_CHECK_INTERVAL_MS) {
    // Asking for 0 bytes checks only the reserve that must stay free on the disk.
    await requireRestoreSpace(destination, 0);
    const ended = await withTimeout(server.ended, limits);
    if (ended) throw new Error(`The temporary PostgreSQL instance exited: ${ended.value}`);
  }
}

/** Restores and starts a preview, calls `onOpen`, and runs until the signal aborts. Then it removes the instance. */
export async function previewRestore(
  config: NodeConfig,
  options: TemporaryInstanceOptions,
  onOpen: (preview: OpenPreview) => Promise<void>,
): Promise<void> {
  await using instance = await TemporaryInstance.prepare(config, options);
  const { destination, superuser } = instance;
  const result = await instance.restore();
  if (result.kind === "dry_run") return;

  // Running it as a standby without an upstream makes it read-only.
  await Deno.writeTextFile(join(destination.dataDir, "standby.signal"), "");
  await using server = await startTemporaryServer(
    destination,
    { hot_standby: "on", wal_retrieve_retry_interval: "1h" },
  );
  // If the server exits before it is ready, keepOpen() reports why.
  if (await server.untilReady()) {
    await onOpen({
      socketDir: destination.socketDir,
      port: destination.port,
      superuser,
      text: result.description,
      database: result.database ?? options.database ?? null,
      table: result.table ?? null,
    });
  }
  await keepOpen(server, destination);
}
