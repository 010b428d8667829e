/**
 * The types that describe the extension's functions and views. The installation script, the agent's checks of a call
 * and the SQL reference are all derived from them.
 *
 * A function or view works by calling a named operation on the bridge, the Unix socket on which the local agent serves
 * the extension (see bridge_call.ts).
 *
 * @module
 */

/** The version that `CREATE EXTENSION pgraft` installs. */
export const EXTENSION_VERSION = "2.0";

/** PostgreSQL's types that functions take and return. */
export type SqlType = "boolean" | "integer" | "bigint" | "double precision" | "text" | "jsonb" | "timestamptz";

/** An argument or a result column. */
export interface SqlField {
  readonly name: string;
  readonly type: SqlType;
  /** The default as a SQL expression. An argument without one is required. */
  readonly default?: string;
}

/** What a function returns. */
export type SqlReturns =
  | { readonly kind: "value"; readonly type: SqlType }
  | { readonly kind: "rows"; readonly columns: readonly SqlField[] }
  /** PostgreSQL's `void`. */
  | { readonly kind: "nothing" };

/** The role that a caller needs: `pgraft_monitor` or `pgraft_admin`. The latter is a member of the former. */
export type SqlAccess = "monitor" | "admin";

/** The sections of the function reference. */
export type SqlTopic =
  | "Node and members"
  | "State"
  | "Log"
  | "Key-value store"
  | "Health and metrics"
  | "Failover";

/** A function of the extension. */
export interface SqlFunction {
  readonly name: string;
  readonly topic: SqlTopic;
  readonly arguments: readonly SqlField[];
  readonly returns: SqlReturns;
  /** How the audit log classifies a call: as an administrative action, as a write of user data, or not at all. */
  readonly audit: "control" | "data" | "none";
  readonly access: SqlAccess;
  /** The implementation. Functions that would bypass Raft only raise an error. */
  readonly implementation: SqlImplementation;
  /** One sentence for the reference, as Markdown. */
  readonly doc: string;
}

/** How a SQL function is implemented. */
type SqlImplementation =
  | {
    readonly kind: "call";
    /** The bridge's operation. */
    readonly operation: string;
    /** The timeout of the call. */
    readonly waitMs: number;
    /** Whether the call changes state. If so, a lost response leaves its outcome unknown. */
    readonly changes: boolean;
  }
  | {
    readonly kind: "refuse";
    /** The error message. */
    readonly why: string;
    /** The error's hint. */
    readonly instead: string;
  };

/** A view of the extension. */
export interface SqlView {
  readonly schema: "pgraft" | "public";
  readonly name: string;
  readonly columns: readonly SqlField[];
  /** The bridge's operation that returns its rows. */
  readonly operation: string;
  readonly access: SqlAccess;
  readonly doc: string;
}
