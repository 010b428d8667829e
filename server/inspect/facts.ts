import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import type { DiskUsage } from "../observe/mod.ts";
import type { ClusterJson } from "../schemas/mod.ts";
import type { MoveRisks } from "./move_risks.ts";
import type { LocalSlot } from "./slots.ts";

/** What a member found when it tried one port of another. */
export interface LinkFacts {
  readonly to: number;
  readonly port: "Raft" | "PostgreSQL";
  readonly address: string;
  /** Null if it got through. */
  readonly error: string | null;
  /** How far the other's clock is ahead, give or take half the round trip. */
  readonly clock?: { readonly aheadMs: number; readonly roundTripMs: number };
}

/** A logical slot that outlives its session, or a copy of one. */
export interface LogicalSlotFacts {
  readonly name: string;
  readonly database: string;
  readonly isFailover: boolean;
  /** Whether it is a standby's copy of the primary's slot. */
  readonly isCopy: boolean;
  readonly isUsable: boolean;
}

/** What a member's PostgreSQL says of itself. */
export interface DatabaseFacts {
  readonly connections: number;
  /** The connections that ordinary roles may have. */
  readonly connectionLimit: number;
  readonly maxConnections: number;
  readonly slots: readonly LocalSlot[];
  /** Empty before PostgreSQL 17. */
  readonly logicalSlots: readonly LogicalSlotFacts[];
  readonly maxSlots: number;
  readonly isSlotWalUnlimited: boolean;
  readonly maxWalBytes: number;
  readonly oldestXidAge: number;
  readonly isArchiveFailing: boolean;
  /** The defaults of roles and databases with which commits do not wait for a standby's flush. */
  readonly weakCommits: readonly {
    readonly role: string | null;
    readonly database: string | null;
  }[];
}

/** What a member knows of its machine and its files. */
export interface MachineFacts {
  readonly system: string;
  readonly nowMs: number;
  /** The node's settings by name. Of secrets they hold only the paths. */
  readonly settings: Readonly<Record<string, string>>;
  /** `usage` is null for a directory that could not be measured. */
  readonly disks: readonly {
    readonly path: string;
    readonly usage: Omit<DiskUsage, "directory"> | null;
  }[];
  readonly maxOpenFiles: number | null;
  readonly certificates: readonly {
    readonly path: string;
    readonly expiresAtMs: number;
  }[];
  /** The sections whose port other machines reach without TLS. */
  readonly withoutTls: readonly string[];
}

/** What a member gathers for the doctor. */
export interface MemberFacts extends MachineFacts {
  readonly version: string;
  readonly links: readonly LinkFacts[];
  /** Null for a witness, and with `databaseError`. */
  readonly database: DatabaseFacts | null;
  readonly databaseError: string | null;
}

/** A member with its facts. */
export interface ExaminedMember extends MemberFacts {
  readonly id: number;
  readonly name: string;
}

/** All that the doctor's rules read. */
export interface ClusterFacts {
  readonly cluster: ClusterJson;
  /** Null while the cluster's configuration has no rules of its own. */
  readonly hba: readonly NamedHbaRule[] | null;
  readonly members: readonly ExaminedMember[];
  /** Absent if the primary was not asked, or did not answer. */
  readonly risks?: MoveRisks | undefined;
  readonly missing: readonly {
    readonly member: string;
    readonly why: string;
  }[];
}
