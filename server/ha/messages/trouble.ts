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

/** Formats the condition of node `id`, without a final period. "It" in a message is that node. */
export function describeTrouble(state: ClusterState, id: MemberId, trouble: NodeCondition): string {
  // The peer that the condition refers to, in the cases that have one.
  const other = "member" in trouble ? nameOf(state, trouble.member) : "";
  switch (trouble.kind) {
    case "no_leader":
      return "Waiting for a leader";
    case "no_database":
      return "Waiting for a member to make the database";
    case "pledged_ahead":
      return "Waiting for news of a change of primary";
    case "no_grant":
      return "The cluster state no longer has the grant of this epoch";
    case "unmanaged_data":
      return "The data directory holds a database that pgraft did not make";
    case "awaits_opening":
      return "Waiting for the primary to open";
    case "start_delayed":
      return "Delaying the start while the winner takes over";
    case "starting":
      return "PostgreSQL starts";
    case "recovering_rewind":
      return "Recovering after the rewind";
    case "replay_blocked":
      return "Queries on this standby block its replay, and it streams only when it has replayed all its WAL";
    case "disk_full":
      return "Its disk has no room for more WAL";
    case "unregistered":
      return "Waiting to be registered";
    case "awaits_promotion":
      return "Waiting for the primary to promote";
    case "primary_failed":
      return "The primary has failed; waiting for the next epoch";
    case "primary_stopped":
      return "PostgreSQL has stopped; waiting for the next epoch";
    case "no_rule":
      return "There is no sync rule";
    case "fenced":
      return "Closed: no leader is known, and no standby acknowledges";
    case "no_data":
      return "No valid data to seal";
    case "sealed_shut_down":
      return "Sealed after a clean shutdown";
    case "recovery_delayed":
      return "Delaying crash recovery while the standbys seal";
    case "awaits_last_wal":
      return "Waiting for the end of the old primary's log";
    case "sealed":
      return "Sealed";
    case "removed":
      return "This node was removed from the cluster";
    case "reading_wal":
      return "Reading the local WAL to find its end";
    case "replaying":
      return "It replays its local WAL";
    case "fetching_wal":
      return "It takes WAL from the archive";
    case "kept_stopped":
      return `Stopped by an operator until pgraft ctl node start ${argumentFor(state, id)}`;
    case "error":
      return trouble.text;
    case "job":
      return `Under way: ${trouble.job}`;
    case "bootstrap":
      return `${other} makes the database`;
    case "unreached": {
      const upstream = state.members.get(trouble.member);
      return `It does not reach PostgreSQL on ${other}${upstream ? ` (${formatHostPort(upstream)})` : ""}`;
    }
    case "source_unheard":
      return `Waiting to hear ${other}, to clone it`;
    case "shut_out":
      return `Waiting until ${other} accepts this member's replication role`;
    case "catching_up":
      return `It takes WAL from ${other}`;
    case "awaits_checkpoint":
      return `The standby must be rewound: waiting for a checkpoint of ${other}`;
    case "foreign_data":
      return `The data directory is of another cluster (system identifier ${trouble.systemId}, ` +
        `this one has ${state.systemId})`;
    case "replay_backlog":
      return `It must replay ${Math.ceil(trouble.bytes / 2 ** 20)} MB of WAL before it can stream`;
    case "awaits_standbys":
      return `Waiting for ${trouble.required} standbys that hold commits`;
    case "keeps_old_version":
      return `It keeps PostgreSQL ${trouble.major} as the way back from the upgrade`;
    case "start_failed":
      return `The standby keeps failing, and is retried. ${trouble.text.replace(/\.$/, "")}. ` +
        `Fix the cause, or replace its data with pgraft ctl node reinit ${argumentFor(state, id)}`;
    case "holds_lost_wal": {
      // The primary that wrote this WAL. The placeholder ID 0 stands in if its grant is no longer retained.
      const writer = nameOf(state, grantOf(state, trouble.position.epoch)?.winner.id ?? 0);
      const argument = argumentFor(state, id);
      return `Its WAL reaches ${formatPosition(trouble.position)}, ` +
        `beyond what ${writer} had left of the WAL that it wrote. ` +
        "That node's disk has lost writes, and acknowledged commits may exist only here, " +
        "so this copy is kept as it is. " +
        `Save what you need over its local socket, then run pgraft ctl node reinit ${argument}. ` +
        "Or make it the primary, and give up all commits since the failover: " +
        `pgraft ctl failover ${argument} --allow-data-loss`;
    }
  }
}
