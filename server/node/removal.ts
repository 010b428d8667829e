import { join } from "node:path";
import {
  readTextFileIfExists,
  removeIfThere,
  writePrivateFile,
} from "../../base/mod.ts";
import type { LogIdentity } from "../../raft/mod.ts";
import type { NodeStage } from "../api/mod.ts";
import { logger } from "../observe/mod.ts";
import type { PeerRelay } from "../peers/mod.ts";

const LOG = logger("node");

/** This file exists once the node knows that it was removed. */
export const REMOVAL_FILE = "removed.json";

interface Removal {
  readonly incarnation: number;
}

/** The status message of a removed node. */
export const NODE_REMOVED_MESSAGE =
  "The node was removed: on its machine, pgraft rejoin makes it a new member and pgraft wipe deletes its data";

/**
 * Returns a node's initial stage. A removed node logs its removal and contacts no peer.
 *
 * @param directory The node's directory.
 * @param log The identity of the Raft log. An empty log belongs to no cluster yet.
 * @param relay The peer transport, which is silenced for a removed node.
 */
export async function stageAtStart(
  directory: string,
  log: {
    readonly identity: Pick<LogIdentity, "incarnation">;
    readonly isEmpty: boolean;
  },
  relay: Pick<PeerRelay, "silence">,
): Promise<{ stage: NodeStage; waitingFor: string | null }> {
  if (log.isEmpty) {
    // The node was emptied by hand. A stale record would let `pgraft wipe` delete the member that it becomes.
    await removeIfThere(join(directory, REMOVAL_FILE));
    return { stage: "founding", waitingFor: "The node has just started" };
  }
  const text = await readTextFileIfExists(join(directory, REMOVAL_FILE));
  const removal: Removal | null = text === null ? null : JSON.parse(text);
  if (removal?.incarnation === log.identity.incarnation) {
    LOG.warning(NODE_REMOVED_MESSAGE);
    relay.silence();
    return { stage: "removed", waitingFor: NODE_REMOVED_MESSAGE };
  }
  // Raft has no status until it has read its log.
  return { stage: "starting", waitingFor: "The node is reading its Raft log" };
}

/**
 * Persists the node's removal. Otherwise removed members could meet later and form a majority of an old
 * configuration.
 *
 * @param directory The node's directory.
 * @param incarnation The incarnation that was removed.
 */
export async function writeRemoval(
  directory: string,
  incarnation: number,
): Promise<void> {
  const removal: Removal = { incarnation };
  await writePrivateFile(
    join(directory, REMOVAL_FILE),
    `${JSON.stringify(removal)}\n`,
  );
}
