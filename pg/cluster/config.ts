/**
 * The cluster-wide configuration. It is versioned as a whole, so each node can report which version it has applied.
 *
 * @module
 */

/** How many configuration versions are kept. */
export const MAX_CONFIGS = 50;

/**
 * The synchronous replication mode. With `quorum`, the survivor of two nodes may commit alone; `strict` blocks commits
 * instead. With `off`, commits wait for no standby.
 */
export type SyncMode = "quorum" | "strict" | "off";

/**
 * The cluster-wide settings other than PostgreSQL's parameters. A new property must be optional, because earlier
 * versions of the configuration lack it. server/platform/config/sections/replicated.ts defines their keys and defaults.
 */
export interface ClusterSettings {
  readonly synchronousMode: SyncMode;
  /** How much WAL mode `off` may lose in a forced failover. */
  readonly maximumLagBytes: number;
  /** How long a primary may be unresponsive before it is replaced. A failover costs more than a short stall. */
  readonly failoverTimeoutMs: number;
  /** Limits the memory of the key-value store, and how much of the replicated log is kept. */
  readonly kvQuotaBytes: number;
  /** The failure that commits must survive. With `zone`, every acknowledged commit is in two zones. */
  readonly survive?: "node" | "zone";
  /** The zone to which the primary returns. */
  readonly preferredZone?: string | null;
  /** Node settings that apply to every node, as unparsed values by name. */
  readonly shared?: Readonly<Record<string, string>>;
}

/** One line of pg_hba.conf that an operator has written. */
export interface NamedHbaRule {
  /** The name by which operators change the rule. */
  readonly name: string;
  /** The line, in the syntax of pg_hba.conf. */
  readonly rule: string;
}

/** One version of the cluster-wide configuration. */
export interface ConfigVersion {
  /** Counts from 1. */
  readonly version: number;
  /** The complete set of cluster-wide PostgreSQL parameters, by lower-case name. */
  readonly parameters: Readonly<Record<string, string>>;
  readonly cluster: ClusterSettings;
  /** The pg_hba rules of all members, in order. */
  readonly hba: readonly NamedHbaRule[];
  /** The author's name, as given by the author. */
  readonly author: string;
  readonly comment: string;
  /** The parameters that tuning has set in this version. Those of earlier versions are not repeated. */
  readonly tuned?: readonly string[];
  /** Unix milliseconds. */
  readonly atMs: number;
}
