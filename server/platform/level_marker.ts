/**
 * Copies the cluster's feature level to the node's data directory. After a downgrade, the older build then refuses to
 * start, instead of voting and later failing on a log entry that it cannot apply.
 *
 * @module
 */
import { messageOf, pause } from "../../base/mod.ts";
import type { LocalNode } from "./local_node.ts";
import { logger } from "./observe/logger.ts";
import { markDirectory } from "./state/data_directory.ts";
import { NO_LEVEL } from "./state/level.ts";
import { LEVEL } from "./state/machine.ts";

const MARK_RETRY_MS = 10_000;
const LEVEL_WAIT_MS = 600_000;

const LOG = logger("node");

/** Writes the level whenever it changes, until the node stops. A failed write is retried. */
export async function persistFeatureLevel(node: LocalNode): Promise<void> {
  let marked = NO_LEVEL;
  while (!node.signal.aborted) {
    if (!await node.waitFor(() => node.state(LEVEL) !== marked, LEVEL_WAIT_MS)) continue;
    const level = node.state(LEVEL);
    try {
      await markDirectory(node.config.node.dataDir, level);
      marked = level;
    } catch (error) {
      LOG.debug("Could not save the cluster's feature level to disk, will retry", { reason: messageOf(error) });
      await pause(node.clock, MARK_RETRY_MS, node.signal);
    }
  }
}
