/**
 * Formats and classifies the `trouble` of an agent's report: the reason why its PostgreSQL is not in service, which may
 * be an error, a wait or normal progress.
 *
 * An epoch is the tenure of one primary. To end it, the nodes "seal": they stop confirming its commits and report
 * where their WAL ends. The leader then commits a "grant", which names the "winner" as the next primary, and that node
 * "opens" to clients. A "copy" is a node's data directory.
 *
 * @module
 */
import { formatHostPort } from "../../../base/mod.ts";
import { argumentFor, type ClusterState, grantOf, type MemberId, nameOf } from "../../../pg/cluster/mod.ts";
import type { AgentReport, NodeCondition } from "../../../pg/policy/mod.ts";
import { formatPosition } from "./history.ts";

/** The classes of reason that the API and the health rules distinguish. */
export type TroubleCode =
  /** Normal progress, such as a start or a clone. */
  | "work"
  /** An operator has stopped PostgreSQL. */
  | "kept_stopped"
  /** PostgreSQL is running, but does not respond. */
  | "unanswered"
  /** Any other reason. */
  | "fault";

const PROGRESS_KINDS: readonly NodeCondition["kind"][] = [
  "job",
  "starting",
  "replaying",
  "replay_backlog",
  "fetching_wal",
  "catching_up",
  "awaits_checkpoint",
];

/** Classifies a report. A deliberate stop and normal progress come first, since both explain a lack of response. */
export function troubleCodeOf({ trouble, isUnanswered }: AgentReport): TroubleCode {
  if (trouble?.kind === "kept_stopped") return "kept_stopped";
  if (trouble && PROGRESS_KINDS.includes(trouble.kind)) return "work";
  return isUnanswered ? "unanswered" : "fault";
}

/** Formats the reason in a report; null if it has none. */
export function troubleTextOf(state: ClusterState, { id, trouble }: AgentReport): string | null {
  return trouble && describeTrouble(state, id, trouble);
}

/** Formats the condition of node `id`, without a final period. */
export function describeTrouble(state: ClusterState, id: MemberId, trouble: NodeCondition): string {
  // The peer that the condition refers to, in the cases that have one.
  const other = "member" in trouble ? nameOf(state, trouble.member) : "";
  switch (trouble.kind) {
    case "no_leader":
      return "Waiting for a Raft leader";
    case "no_database":
      return "Waiting for the bootstrap node to initialize the database";
    case "pledged_ahead":
      return "Waiting to receive the latest primary change from the Raft leader";
    case "no_grant":
      return "The cluster state no longer contains the record of this promotion";
    case "unmanaged_data":
      return "The data directory contains a database that pgraft did not create";
    case "awaits_opening":
      return "Waiting for the primary to accept connections";
    case "start_delayed":
      return "Delaying startup while the new primary is being promoted";
    case "starting":
      return "Waiting for PostgreSQL to accept connections";
    case "recovering_rewind":
      return "Recovering after the rewind";
    case "replay_blocked":
      return "Queries on this standby are blocking WAL replay. Streaming starts only after all local WAL is replayed";
    case "disk_full":
      return "No disk space is left for WAL";
    case "unregistered":
      return "Waiting for the cluster to register this node";
    case "awaits_promotion":
      return "Waiting for the new primary to be promoted";
    case "primary_failed":
      return "The primary has failed; waiting for a failover or restart";
    case "primary_stopped":
      return "PostgreSQL has stopped; waiting for a failover or restart";
    case "no_rule":
      return "Synchronous replication is not configured yet";
    case "fenced":
      return "Rejecting connections: no Raft leader is known and no standby is confirming commits";
    case "no_data":
      return "No valid data directory; cannot take part in the primary change";
    case "sealed_shut_down":
      return "Shut down cleanly; waiting for a primary to be selected";
    case "recovery_delayed":
      return "Delaying crash recovery while the standbys report their final WAL positions";
    case "awaits_last_wal":
      return "Waiting for the remaining WAL from the old primary";
    case "sealed":
      return "Stopped receiving WAL; waiting for a primary to be selected";
    case "removed":
      return "This node was removed from the cluster";
    case "reading_wal":
      return "Reading the local WAL to find its end";
    case "replaying":
      return "Replaying local WAL";
    case "fetching_wal":
      return "Fetching WAL from the archive";
    case "kept_stopped":
      return `Stopped by an operator. To start PostgreSQL, run pgraft ctl node start ${argumentFor(state, id)}`;
    case "error":
      return trouble.text;
    case "job":
      return trouble.job === "clone" ? "Copying the data directory from another node" : `In progress: ${trouble.job}`;
    case "bootstrap":
      return `${other} is initializing the database`;
    case "unreached": {
      const upstream = state.members.get(trouble.member);
      return `Could not connect to PostgreSQL on ${other}${upstream ? ` (${formatHostPort(upstream)})` : ""}`;
    }
    case "source_unheard":
      return `Waiting for ${other} to respond before cloning from it`;
    case "shut_out":
      return `Waiting for ${other} to accept this node's replication role`;
    case "catching_up":
      return `Fetching WAL from ${other}`;
    case "awaits_checkpoint":
      return `Waiting for a checkpoint on ${other} before rewinding this standby`;
    case "foreign_data":
      return `The data directory belongs to another cluster (system identifier ${trouble.systemId}, ` +
        `expected ${state.systemId})`;
    case "replay_backlog":
      return `Replaying ${Math.ceil(trouble.bytes / 2 ** 20)} MB of WAL before streaming can start`;
    case "awaits_standbys":
      return `Waiting for synchronous standbys (${trouble.required} required)`;
    case "keeps_old_version":
      return `Staying on PostgreSQL ${trouble.major} so that the upgrade can be rolled back`;
    case "start_failed":
      return `The standby keeps failing; retrying. ${trouble.text.replace(/\.$/, "")}. Fix the cause, ` +
        `or reinitialize the standby with pgraft ctl node reinit ${argumentFor(state, id)}`;
    case "holds_lost_wal": {
      // The primary that wrote this WAL. The placeholder ID 0 stands in if its grant is no longer retained.
      const writer = nameOf(state, grantOf(state, trouble.position.epoch)?.winner.id ?? 0);
      const argument = argumentFor(state, id);
      return `This node has WAL up to ${formatPosition(trouble.position)}, which is ahead of the former primary. ` +
        `The disk of ${writer} has lost writes, and acknowledged commits may exist only here, ` +
        "so this data directory is left unchanged. Export the data you need through the local socket, " +
        `then run pgraft ctl node reinit ${argument}. ` +
        "To promote this node instead and discard all commits since the failover, " +
        `run pgraft ctl failover ${argument} --allow-data-loss`;
    }
  }
}
