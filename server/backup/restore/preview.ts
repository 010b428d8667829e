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
/** A preview that was forgotten gives its room back. */
const MAX_PREVIEW_MS = 7 * 86_400_000;

/** How to connect to a preview. */
export interface OpenPreview {
  readonly socketDir: string;
  readonly port: number;
  readonly superuser: string;
  /** Its state, in words. */
  readonly text: string;
}

async function keepOpen(server: TemporaryServer, destination: TemporaryServerOptions): Promise<void> {
  const limits = { clock: systemClock(), timeoutMs: SPACE_CHECK_INTERVAL_MS, signal: destination.signal };
  for (let leftMs = MAX_PREVIEW_MS; leftMs > 0 && !destination.signal.aborted; leftMs -= SPACE_CHECK_INTERVAL_MS) {
    await requireRestoreSpace(destination, 0);
    const ended = await withTimeout(server.ended, limits);
    if (ended) throw new Error(`The preview's PostgreSQL has ended: ${ended.value}`);
  }
}

/** Opens a past state read-only beside this machine's node, until the signal. Then the copy is removed. */
export async function previewRestore(
  config: NodeConfig,
  options: TemporaryInstanceOptions,
  onOpen: (preview: OpenPreview) => Promise<void>,
): Promise<void> {
  await using copy = await TemporaryInstance.prepare(config, options);
  const { destination, superuser } = copy;
  const text = await copy.restore();
  if (text === null) return;
  await Deno.writeTextFile(join(destination.dataDir, "standby.signal"), "");
  await using server = await startTemporaryServer(
    destination,
    { hot_standby: "on", wal_retrieve_retry_interval: "1h" },
    null,
  );
  if (await server.untilReady()) {
    await onOpen({ socketDir: destination.socketDir, port: destination.port, superuser, text });
  }
  await keepOpen(server, destination);
}
