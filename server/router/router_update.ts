/**
 * What a node sends to a standalone router in response to its long poll. The request is `POLL_BODY` in schemas.ts.
 *
 * @module
 */
import { createHash } from "node:crypto";
import type { HbaCheckSettings } from "./data_path/hba_check.ts";
import type { SessionQuery } from "./data_path/questions.ts";
import type { Routes, RoutingTable } from "./data_path/route_table.ts";

/** How long a long poll stays open if nothing changes. */
export const POLL_MS = 1000;
/**
 * A router that has been silent for this long is forgotten, so a planned stop no longer waits for it. The delay must
 * leave the other routers enough time to pause their sessions.
 */
export const FORGOTTEN_MS = 5 * POLL_MS;
/** A word of a pg_hba rule. It may contain spaces within double quotes. */
const HBA_WORD = /(?:"[^"\n]*"|\S)+/g;
const SECRET_OPTION = /\b(?:ldapbindpasswd|radiussecrets)=/;

/** The cluster's members, from which a standalone router learns which nodes to poll. */
export interface RouterMembership {
  /** The log index of the member list; 0 unless the node knows that it is committed. */
  readonly index: number;
  /** The members' incarnations. */
  readonly incarnations: readonly number[];
  /** The API of each database node, as `HOST:PORT`. */
  readonly apis: readonly string[];
  /** Those of them that belong to read replicas. */
  readonly replicaApis?: readonly string[];
}

/** What a standalone router must know besides its table. None of it is secret. */
export interface ClusterDescription {
  /** The incarnation of the node that responds. */
  readonly sender: number;
  readonly membership: RouterMembership;
  readonly access: HbaCheckSettings;
  /** The CA of PostgreSQL's certificates, as PEM; null without TLS, and empty if the node's file is unreadable. */
  readonly authority: string | null;
  /** Whether the node could not verify its own certificate with that CA. An older release omits it. */
  readonly isAuthorityDoubtful?: boolean;
  readonly electionTimeoutMs: number;
  /** Grows with each step of each change of primary, so the node with the highest value has the newest state. */
  readonly progress: number;
  readonly hasLeader: boolean;
}

/** The routes in their wire format. */
export interface SentRoutes extends ClusterDescription {
  readonly table: RoutingTable;
  /** The pg_hba rules, by the configuration versions that the table names. */
  readonly hba: readonly (readonly [version: number, rules: string])[];
}

/** A query about the router's sessions. The router returns the ID with its answer, in a later poll. */
export interface NumberedQuery {
  readonly id: number;
  readonly query: SessionQuery;
}

/** The response to a poll. */
export interface RouterUpdate {
  /** A hash of the routes. */
  readonly version: string;
  /** A random ID of the node's process. */
  readonly boot: string;
  /** Orders the responses that have the same `boot`. */
  readonly sequence: number;
  readonly routes: SentRoutes;
  readonly queries: readonly NumberedQuery[];
  /** How many standalone routers poll this node. An older release omits it. */
  readonly routerCount?: number;
}

/** Converts routes to their wire format, and derives their version. */
export function encodeRoutes(
  { table, hba }: Routes,
  description: ClusterDescription,
): Pick<RouterUpdate, "version" | "routes"> {
  const routes: SentRoutes = {
    ...description,
    access: { ...description.access, hba: withoutSecrets(description.access.hba) },
    table,
    hba: [...hba].map(([version, text]) => [version, withoutSecrets(text)]),
  };
  return { version: createHash("sha256").update(JSON.stringify(routes)).digest("base64"), routes };
}

/** Masks the LDAP and RADIUS passwords in pg_hba rules. A router does not need them. */
function withoutSecrets(rules: string): string {
  return rules.replaceAll(HBA_WORD, (word) => {
    // Quotes may appear anywhere in a word, even within the option's name.
    const [option] = SECRET_OPTION.exec(word.replaceAll('"', "")) ?? [];
    return option ? `${option}hidden` : word;
  });
}
