/**
 * Classifies the content of the data directory. The result decides whether a clone may replace it, so anything that
 * might be someone else's data, or might still be intact, bars a clone.
 *
 * A directory's incarnation is stored both in the agent's state and in a marker file within the directory. The two
 * differ if someone has replaced the directory.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { Draft } from "../../cluster/mod.ts";
import type { DataState } from "../../instance/mod.ts";
import { type DataView, type DurableState, isServerUp, type ServerView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

const FOREIGN_DATA: DataView = {
  kind: "unusable",
  barsClone: true,
  why: "The data directory belongs to another cluster or PostgreSQL version. Correct data_dir in [postgresql], or " +
    "move the directory away so that this node is cloned",
};

/** The only states in the control file of a standby that has once been consistent, even after a crash. */
const STANDBY_CONTROL_STATES: readonly string[] = ["in archive recovery", "shut down in recovery"];

/** Inspects the data directory. The last result is reused while a server runs on it, or a job may be changing it. */
export async function observeData(ctx: Context, server: ServerView): Promise<DataView> {
  const last = ctx.view?.data;
  // A result with a shutdown position predates the start of the server, and must be refreshed once.
  const isReusable = last?.kind === "present" && last.shutdownLsn === null;
  if (isServerUp(server) && isReusable) return last;
  if (ctx.job) return last ?? { kind: "empty" };
  try {
    return await inspectData(ctx, server);
  } catch (error) {
    // The node must keep reporting, so any error becomes part of the observation.
    return inaccessibleData(ctx, messageOf(error));
  }
}

async function inspectData(ctx: Context, server: ServerView): Promise<DataView> {
  const { saved, pg } = ctx;
  const content = await pg.data.inspect();
  if (content.kind === "unusable" && content.cause === "unreadable") return inaccessibleData(ctx, content.reason);
  if (content.kind === "present" && server.kind === "stopped") {
    // A clone into an empty mount point would be hidden by the older files when their disk is back.
    const why = await pg.data.whyNotMounted();
    if (why !== null) return inaccessibleData(ctx, why);
  }

  const data = toDataView(content, server, saved);
  const isDatabase = content.kind === "present" || (content.kind === "unusable" && content.cause === "other_version");
  if (!isDatabase) return data;

  if (saved.incarnation === null) {
    // The plan decides what happens to a usable database that has no identity yet.
    if (data.kind === "present") return data;
    // Another version's data can belong to this node only after an upgrade, when its clone was interrupted.
    const wasUpgraded = ctx.state.formerSystemId !== undefined;
    const isOwnData = wasUpgraded && await pg.data.readMark() !== null;
    return isOwnData ? data : FOREIGN_DATA;
  }

  // Only the directory with this node's incarnation holds the commits that the node has confirmed (R3).
  if (await pg.data.readMark() === String(saved.incarnation)) return data;
  // Another directory of this cluster may lack those commits, and a clone may replace it. Foreign data is protected.
  const isOfThisCluster = data.kind === "present" && data.systemId === ctx.state.systemId;
  return isOfThisCluster
    ? { kind: "unusable", why: "The data directory is not the one registered for this node" }
    : FOREIGN_DATA;
}

/** The view of data that cannot be examined. It may be intact, so only an operator's reinit replaces it. */
function inaccessibleData({ state, options }: Context, why: string): DataView {
  const task = state.members.get(options.id)?.task;
  const isReinitPending = task?.kind === "reinit" && task.outcome === null;
  return isReinitPending ? { kind: "unusable", why } : { kind: "unusable", why, barsClone: true };
}

function toDataView(content: DataState, server: ServerView, { isStandby }: DurableState): DataView {
  switch (content.kind) {
    case "empty":
      return { kind: "empty" };
    case "unusable": {
      const data: Draft<DataView> = { kind: "unusable", why: content.reason };
      if (content.cause === "wal_disk_missing") data.barsClone = true;
      if (content.cause === "half_rewound") data.isHalfRewound = true;
      return data;
    }
    case "present": {
      const isCleanlyStopped = !isServerUp(server) && content.controlState === "shut down";
      const data: Draft<DataView> = {
        kind: "present",
        systemId: content.systemId,
        timeline: Math.max(content.timeline, content.minRecoveryTimeline),
        shutdownLsn: isCleanlyStopped ? content.checkpointLsn : null,
      };
      if (isStandby && !STANDBY_CONTROL_STATES.includes(content.controlState)) data.hasLeftRecovery = true;
      return data;
    }
  }
}
