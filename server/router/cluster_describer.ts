/**
 * Describes the cluster to standalone routers. They have no replicated state and no node's configuration, so each
 * response to their polls also names the members, the pg_hba rules and PostgreSQL's CA.
 *
 * @module
 */
import { shareResult } from "../../base/mod.ts";
import { type ClusterState, isEntryPoint, newestEpoch } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { certificationPath } from "../platform/tls/chain.ts";
import { parseCertificates } from "../platform/tls/files.ts";
import { postgresCertificatesOf, routerAccessOf } from "../postgres/options.ts";
import type { ClusterDescription, RouterMembership } from "./router_update.ts";

/** How long the CA file of PostgreSQL is cached. */
const CA_CACHE_MS = 5000;
/** The phases of an epoch. They must be in chronological order; see `progressOf`. */
const PHASES: readonly ClusterState["phase"]["kind"][] = ["unformed", "bootstrapping", "sealing", "granted", "open"];

type RouterCa = Pick<ClusterDescription, "authority" | "isAuthorityDoubtful">;

/** Whether the node currently knows a Raft leader. */
export function knowsLeader({ isRaftRunning, raft }: LocalNode): boolean {
  return isRaftRunning && raft.leadership().leaderId !== 0;
}

/** Builds this node's {@linkcode ClusterDescription}. */
export class ClusterDescriber {
  /** Reads the CA file, unless that was done recently. Await it before the first description. */
  readonly refreshCa: () => Promise<void>;
  #ca: RouterCa = { authority: null };

  constructor(private readonly ha: Ha) {
    const { config, clock } = ha.node;
    const certificates = postgresCertificatesOf(config.postgresql);
    this.refreshCa = shareResult(async () => {
      if (certificates) this.#ca = await readCaForRouters(certificates);
    }, { nowMs: () => clock.nowMs(), forMs: CA_CACHE_MS });
  }

  describe(): ClusterDescription {
    const { node, reports } = this.ha;
    // This method is synchronous, so it refreshes the cached CA for the next call.
    node.background.spawn(() => this.refreshCa());
    return {
      sender: node.incarnation,
      membership: membershipOf(node),
      access: routerAccessOf(node.config),
      ...this.#ca,
      electionTimeoutMs: node.config.raft.electionTimeoutMs,
      progress: reports.isStarted ? progressOf(this.ha.state()) : 0,
      hasLeader: knowsLeader(node),
    };
  }
}

/**
 * Reads the CA with which routers verify the servers. It is empty if the file is unreadable. It is doubtful unless it
 * has issued this node's own certificate, but is sent all the same: OpenSSL accepts signatures that Deno cannot verify.
 */
export async function readCaForRouters(files: { readonly cert: string; readonly ca: string }): Promise<RouterCa> {
  let authority = "";
  try {
    // Send only the certificates, whatever else the file contains.
    authority = parseCertificates(await Deno.readTextFile(files.ca)).join("");
    const path = certificationPath({ cert: await Deno.readTextFile(files.cert), ca: authority });
    return { authority, isAuthorityDoubtful: path.every(({ file }) => file !== "ca") };
  } catch (error) {
    logAtDebug("Could not check the CA for standalone routers")(error);
    return { authority, isAuthorityDoubtful: true };
  }
}

/** Combines the epoch and its phase into one number, by which a router finds the node with the newest state. */
function progressOf(state: ClusterState): number {
  return PHASES.length * newestEpoch(state) + PHASES.indexOf(state.phase.kind);
}

function membershipOf(node: LocalNode): RouterMembership {
  const { membership } = node.peers;
  const { index, members } = membership.current();
  const incarnations = members.map(({ incarnation }) => incarnation);
  // Match by incarnation. A replacement reuses the member ID, and until it registers, the table has the address of the
  // machine that it replaces.
  const databaseNodes = [...node.state(MEMBER_TABLE).values()]
    .filter(({ kind, incarnation = 0 }) => kind === "database" && incarnations.includes(incarnation));
  // Until a quorum has confirmed this node's state, its list may be outdated. Index 0 marks a list as unconfirmed.
  const isConfirmed = node.hasConfirmed && membership.isCommitted();
  return {
    index: isConfirmed ? index : 0,
    incarnations,
    apis: databaseNodes.map(({ api }) => api),
    replicaApis: databaseNodes.filter(({ id }) => !isEntryPoint(node.state(CLUSTER).members.get(id))).map(({ api }) =>
      api
    ),
  };
}
