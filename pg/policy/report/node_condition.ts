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
  | "no_leader"
  | "no_database"
  | "unregistered"
  /** The node has sealed for a later epoch than its replicated state shows (R15). */
  | "pledged_ahead"
  /** The state no longer has the grant of the current epoch. */
  | "no_grant"
  | "no_rule"
  /** The bootstrap node has a database that pgraft did not create. */
  | "unmanaged_data"
  | "no_data"
  | "starting"
  /** The agent is scanning `pg_wal` for the end of WAL. */
  | "reading_wal"
  | "replaying"
  | "fetching_wal"
  | "recovering_rewind"
  | "replay_blocked"
  | "disk_full"
  /** The start is delayed, so that its I/O does not slow the winner's takeover. */
  | "start_delayed"
  /** Crash recovery is delayed while the standbys seal. */
  | "recovery_delayed"
  /** In a switchover, the standby streams until the old primary has shut down. */
  | "awaits_last_wal"
  | "awaits_promotion"
  | "awaits_opening"
  | "sealed"
  | "sealed_shut_down"
  | "primary_failed"
  | "primary_stopped"
  /** An isolated primary rejects clients (R28). */
  | "fenced";

/** A member's problem, or what it waits for. A `member` is the other one that it concerns. */
export type NodeCondition =
  | { readonly kind: Wait }
  | { readonly kind: "error"; readonly text: string }
  | { readonly kind: "job"; readonly job: string }
  /** `member` is creating the database. */
  | { readonly kind: "bootstrap"; readonly member: MemberId }
  /** The standby cannot connect to its upstream. */
  | { readonly kind: "unreached"; readonly member: MemberId }
  /** A clone waits for a report from the primary. */
  | { readonly kind: "source_unheard"; readonly member: MemberId }
  /** The primary does not accept this node's replication password yet. */
  | { readonly kind: "shut_out"; readonly member: MemberId }
  /** The node fetches WAL from `member`, so that it can win (R16). */
  | { readonly kind: "catching_up"; readonly member: MemberId }
  /** A rewind waits for the primary's checkpoint (T17). */
  | { readonly kind: "awaits_checkpoint"; readonly member: MemberId }
  | { readonly kind: "foreign_data"; readonly systemId: string }
  | { readonly kind: "replay_backlog"; readonly bytes: number }
  | { readonly kind: "awaits_standbys"; readonly required: number }
  | { readonly kind: "keeps_old_version"; readonly major: number }
  /** A standby keeps failing to start, or exits before it streams. */
  | { readonly kind: "start_failed"; readonly text: string }
  /** It has WAL that the primary which wrote it had lost (R38). */
  | { readonly kind: "holds_lost_wal"; readonly position: Position };
