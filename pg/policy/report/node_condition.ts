/**
 * The codes with which an agent explains why its node is not serving. The server turns them into messages.
 *
 * @module
 */
import type { MemberId, Position } from "../../cluster/mod.ts";

/** The reasons for waiting that carry no details. */
export type Wait =
  | "removed"
  | "kept_stopped"
  | "no_leader"
  | "no_database"
  | "unregistered"
  | "pledged_ahead"
  | "no_grant"
  | "no_rule"
  | "unmanaged_data"
  | "no_data"
  | "starting"
  | "reading_wal"
  | "replaying"
  | "fetching_wal"
  | "recovering_rewind"
  | "replay_blocked"
  | "disk_full"
  | "start_delayed"
  | "recovery_delayed"
  | "awaits_last_wal"
  | "awaits_promotion"
  | "awaits_opening"
  | "sealed"
  | "sealed_shut_down"
  | "primary_failed"
  | "primary_stopped"
  | "fenced";

/** A member's problem, or what it waits for. A `member` is the other one that it concerns. */
export type NodeCondition =
  | { readonly kind: Wait }
  | { readonly kind: "error"; readonly text: string }
  | { readonly kind: "job"; readonly job: string }
  | {
    readonly kind: "bootstrap" | "unreached" | "source_unheard" | "shut_out" | "catching_up" | "awaits_checkpoint";
    readonly member: MemberId;
  }
  | { readonly kind: "foreign_data"; readonly systemId: string }
  | { readonly kind: "replay_backlog"; readonly bytes: number }
  | { readonly kind: "awaits_standbys"; readonly required: number }
  | { readonly kind: "keeps_old_version"; readonly major: number }
  /** A standby keeps failing to start, or exits before it streams. */
  | { readonly kind: "start_failed"; readonly text: string }
  /** It has WAL that the primary which wrote it had lost (R38). */
  | { readonly kind: "holds_lost_wal"; readonly position: Position };
