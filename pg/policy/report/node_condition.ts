/**
 * The codes with which an agent explains why its node is not serving. The server turns them into messages.
 *
 * @module
 */
import type { MemberId, Position } from "../../cluster/mod.ts";

/** The reasons for waiting that carry no details. */
export type Wait =
  /** The node was removed from the cluster. */
  | "removed"
  /** An operator has stopped PostgreSQL for maintenance. */
  | "kept_stopped"
  /** No Raft leader is known. */
  | "no_leader"
  /** No member has created the database yet. */
  | "no_database"
  /** The node is not yet registered in the cluster state. */
  | "unregistered"
  /** The node has sealed for a later epoch than its replicated state shows, so that state is stale (R15). */
  | "pledged_ahead"
  /** The state no longer has the grant of the current epoch. */
  | "no_grant"
  /** The cluster state has no sync rule, from which the primary derives `synchronous_standby_names`. */
  | "no_rule"
  /** The bootstrap node has a database that pgraft did not create. */
  | "unmanaged_data"
  /** There is no valid data directory to seal. */
  | "no_data"
  | "starting"
  /** The agent is scanning `pg_wal` for the end of WAL. */
  | "reading_wal"
  /** The server is replaying its local WAL. */
  | "replaying"
  /** The standby is fetching WAL from the archive. */
  | "fetching_wal"
  /** The standby is in recovery after pg_rewind. */
  | "recovering_rewind"
  /** Queries block replay, and the standby streams only once it has replayed its local WAL. */
  | "replay_blocked"
  | "disk_full"
  /** The start is delayed, so that its I/O does not slow the winner's takeover. */
  | "start_delayed"
  /** Crash recovery is delayed while the standbys seal. */
  | "recovery_delayed"
  /** In a switchover, the standby streams until the old primary has shut down. */
  | "awaits_last_wal"
  /** The node waits for the winner to promote. */
  | "awaits_promotion"
  /** The node waits for the winner to open. */
  | "awaits_opening"
  | "sealed"
  /** The node has sealed after a clean shutdown. */
  | "sealed_shut_down"
  /** This primary has failed, and waits for the next epoch. */
  | "primary_failed"
  /** This primary's PostgreSQL has stopped, and the node waits for the next epoch. */
  | "primary_stopped"
  /** This primary rejects clients, because it knows no leader and no standby confirms its commits (R28). */
  | "fenced";

/** A node's problem, or what it waits for. The `member` field names the other node involved. */
export type NodeCondition =
  | { readonly kind: Wait }
  | { readonly kind: "error"; readonly text: string }
  /** A background operation, such as a clone or rewind, is running. */
  | { readonly kind: "job"; readonly job: string }
  /** `member` is creating the database. */
  | { readonly kind: "bootstrap"; readonly member: MemberId }
  /** The standby cannot connect to its upstream. */
  | { readonly kind: "unreached"; readonly member: MemberId }
  /** A clone waits for a report from the primary. */
  | { readonly kind: "source_unheard"; readonly member: MemberId }
  /** The primary does not accept this node's replication password yet. */
  | { readonly kind: "shut_out"; readonly member: MemberId }
  /** The node fetches WAL from `member`, because only the highest WAL position may win (R16). */
  | { readonly kind: "catching_up"; readonly member: MemberId }
  /** A rewind waits for the primary's checkpoint. Before it, pg_rewind may wrongly find nothing to do (T17). */
  | { readonly kind: "awaits_checkpoint"; readonly member: MemberId }
  /** The data directory's system identifier is not the cluster's. */
  | { readonly kind: "foreign_data"; readonly systemId: string }
  | { readonly kind: "replay_backlog"; readonly bytes: number }
  | { readonly kind: "awaits_standbys"; readonly required: number }
  /** The standby stays on the old major version, so that an upgrade can be rolled back. */
  | { readonly kind: "keeps_old_version"; readonly major: number }
  /** A standby keeps failing to start, or exits before it streams. */
  | { readonly kind: "start_failed"; readonly text: string }
  /** The node has WAL that its primary had lost. Its data is preserved until an operator decides (R38). */
  | { readonly kind: "holds_lost_wal"; readonly position: Position };
