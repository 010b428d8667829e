/**
 * The configuration of one local PostgreSQL instance, which all of its components share.
 *
 * @module
 */
import type { EventLog, HostPort } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../cluster/mod.ts";
import type { Binaries } from "./binaries.ts";

/** Writes a structured entry to the agent's log. */
export type InstanceLog = EventLog<"debug" | "info" | "warning" | "error">;

/** The settings of an instance. */
export interface InstanceOptions {
  /** The only mutable option: `MajorUpgrade.usePrograms()` replaces it while the server is stopped. */
  binaries: Binaries;
  readonly dataDir: string;
  /** A directory for the WAL, on a separate disk. By default the WAL stays in the data directory. */
  readonly walDir?: string | null;
  /** pgraft's private directory for the socket, the server log and certificates. It is created if missing. */
  readonly runDir: string;
  /** pgraft's directory and secret files, which a backup or clone must not reach through a symbolic link. */
  readonly secretPaths?: readonly string[];
  /** Whether to add a socket in the system's directory, if this user may write there. */
  readonly hasPublicSocket?: boolean;
  readonly listen: HostPort;
  /** The role that pgraft connects as, over the Unix socket. */
  readonly superuser: string;
  /** The group role that contains the replication role of each cluster member. */
  readonly replicationUser: string;
  /** Shown by PostgreSQL in the process list. */
  readonly clusterName: string;
  /** The paths of PEM files; replication then goes over TLS only. `ca` has signed the other members' certificates. */
  readonly tls?: TlsFiles | null;
  /** The rotation size and file count of the server log. */
  readonly serverLog?: { readonly maxBytes: number; readonly files: number };
  /** The names of further environment variables to pass to PostgreSQL's programs. */
  readonly passEnvironment?: readonly string[];
  /** The user's PostgreSQL parameters at startup. `ParameterFile` tracks later changes. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The user's pg_hba.conf rules at startup, in order. `UserRuleStore` tracks later changes. */
  readonly hbaRules: readonly NamedHbaRule[];
  readonly log: InstanceLog;
}

/** The paths or the texts of a certificate, its key and a CA. */
export type TlsFiles = Readonly<Record<"cert" | "key" | "ca", string>>;
