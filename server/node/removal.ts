import { join } from "node:path";
import { readIfThere, writePrivate } from "../../base/mod.ts";
import type { LogIdentity } from "../../raft/mod.ts";
import type { NodeStage } from "../api/mod.ts";
import { logger } from "../logging/mod.ts";
import type { PeerRelay } from "../peers/mod.ts";

const LOG = logger("node");

/** Is there once the node has heard that it was removed. */
export const REMOVAL_FILE = "removed.json";

interface Removal {
  readonly incarnation: number;
}

/** What a removed node says of itself. */
export const REMOVED =
  "The node was removed: on its machine, pgraft rejoin makes it a new member and pgraft wipe deletes its data";

/**
 * Returns how a node starts; one that was removed says so and speaks to nobody.
 *
 * @param directory Its directory.
 * @param log What its log says of itself; an empty one belongs to no group yet.
 * @param relay By what it would speak to the others.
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
    return { stage: "founding", waitingFor: "The node has just started" };
  }
  const text = await readIfThere(join(directory, REMOVAL_FILE));
  const removal: Removal | null = text === null ? null : JSON.parse(text);
  if (removal?.incarnation === log.identity.incarnation) {
    LOG.warning(REMOVED);
    relay.silence();
    return { stage: "removed", waitingFor: REMOVED };
  }
  return { stage: "running", waitingFor: null };
}

/**
 * Keeps that the node was removed: former members that meet each other later, without one that knows better, could
 * be a majority of what the group was once.
 *
 * @param directory The node's directory.
 * @param incarnation Which life of it this is.
 */
export async function writeRemoval(
  directory: string,
  incarnation: number,
): Promise<void> {
  const removal: Removal = { incarnation };
  await writePrivate(
    join(directory, REMOVAL_FILE),
    `${JSON.stringify(removal)}\n`,
  );
}
