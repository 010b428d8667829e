import {
  type ClusterState,
  currentPrimary,
  type MemberId,
  newestGrant,
  newestRule,
  type SyncRule,
} from "../cluster/mod.ts";
import type { Observation, Observations } from "./report.ts";

/** Whether clients can write, and if not, why. */
export type ServiceCode =
  | "writable"
  /** Commits wait for no standby: the loss of the primary's disk would lose some. */
  | "unprotected"
  /** Commits wait for standbys that do not stream. */
  | "commits_wait"
  /** PostgreSQL serves, and clients can't log in. */
  | "logins_refused"
  | "primary_silent"
  | "no_primary"
  | "no_database"
  | "no_leader"
  | "no_majority";

/** The cluster's availability to clients, as far as this node knows. */
export interface Service {
  readonly code: ServiceCode;
  readonly writable: boolean;
  /** How many more nodes, in any combination, may fail before writes stop for longer than a failover. */
  readonly spareNodes: number;
  /** One sentence for an operator. */
  readonly text: string;
  /** Advice for the operator; null if no action is needed. */
  readonly next: string | null;
}

/** The Raft group, as a node sees it. */
export interface GroupView {
  /** Whether a leader is known. */
  readonly hasLeader: boolean;
  /** All voters, and whether each was in contact recently. */
  readonly voters: readonly {
    readonly id: MemberId;
    readonly isReached: boolean;
  }[];
}

/**
 * Describes the cluster's availability to clients, with advice. The worst problem takes precedence.
 *
 * @param state The replicated state.
 * @param observations The agents' reports.
 * @param group The Raft group.
 */
export function describeService(
  state: ClusterState,
  observations: Observations,
  group: GroupView,
): Service {
  return withoutLeader(group) ?? withoutPrimary(state, observations) ??
    withPrimary(state, observations, group);
}

function stopped(
  code: ServiceCode,
  text: string,
  next: string | null,
): Service {
  return { code, writable: false, spareNodes: 0, text, next };
}

/** The number of voters in a Raft majority. */
export function majorityOf({ voters }: GroupView): number {
  return Math.floor(voters.length / 2) + 1;
}

/** Names nodes in a sentence: `node 2`, `nodes 2, 3`. */
export function nameNodes(ids: readonly MemberId[]): string {
  return `node${ids.length === 1 ? "" : "s"} ${ids.join(", ")}`;
}

function withoutLeader(group: GroupView): Service | null {
  if (group.hasLeader) return null;
  const missing = group.voters.filter(({ isReached }) => !isReached);
  const reached = group.voters.length - missing.length;
  const needed = majorityOf(group);
  if (reached >= needed) {
    return stopped("no_leader", "Not writable: the nodes elect a leader", null);
  }
  const names = nameNodes(missing.map(({ id }) => id));
  const verb = missing.length === 1 ? "is" : "are";
  return stopped(
    "no_majority",
    `Not writable: ${reached} of ${group.voters.length} nodes are reached and ${needed} are needed; ${names} ${verb} missing`,
    `Start ${names}, or mend the network between the nodes; where they are lost for good: pgraft recover (docs/operations.md)`,
  );
}

function withoutPrimary(
  state: ClusterState,
  observations: Observations,
): Service | null {
  const { phase } = state;
  switch (phase.kind) {
    case "unformed":
      return stopped("no_database", "There is no database yet", null);
    case "founding":
      return stopped(
        "no_database",
        `There is no database yet: node ${phase.founder} makes it`,
        null,
      );
    case "sealing":
      return stopped(
        "no_primary",
        "Not writable: the next primary is being chosen",
        "pgraft ctl explain names what is waited for",
      );
    case "granted": {
      const id = currentPrimary(state)?.id ?? 0;
      const waits = newestGrant(state)?.promoted &&
        countStreaming(newestRule(state), observations, id) <
          (newestRule(state)?.required ?? 0);
      const causes = waits ? whyStandbysAreMissing(state, observations) : "";
      return stopped(
        "no_primary",
        `Not writable: node ${id} becomes the primary${
          causes && ", and waits for a standby"
        }`,
        causes || null,
      );
    }
    case "open":
      return null;
  }
}

function withPrimary(
  state: ClusterState,
  observations: Observations,
  group: GroupView,
): Service {
  const id = currentPrimary(state)?.id ?? 0;
  const seen = observations.get(id);
  const primary = seen?.report?.primary ?? null;
  if (seen?.agent !== "alive" || primary === null) {
    return stopped(
      "primary_silent",
      `Not known to be writable: node ${id} is the primary, and ${
        whyUnknown(seen)
      }`,
      `Look at node ${id}: its pgraft and its PostgreSQL`,
    );
  }
  if (!primary.open) {
    return stopped(
      "no_primary",
      `Not writable: node ${id} is the primary and is closed to clients`,
      `pgraft ctl explain ${id} says why`,
    );
  }
  const loginsRefused = seen.report?.loginsRefused;
  if (loginsRefused !== undefined) {
    return stopped(
      "logins_refused",
      `Node ${id} is the primary, and no client can log in: ${loginsRefused}`,
      "See pgraft ctl config show, and correct it: pgraft ctl config set hba.NAME=RULE",
    );
  }
  if (seen.report?.isFull) {
    return stopped(
      "logins_refused",
      `Node ${id} is the primary, and no further client can log in: all connection slots are taken`,
      "End idle sessions, or raise max_connections",
    );
  }
  if (seen.report?.lost && seen.report.lostEpoch === primary.epoch) {
    return stopped(
      "primary_silent",
      `Not known to be writable: node ${id} is the primary. ${seen.report.lostDetail}`,
      `Look at the disk and the load of node ${id}; pgraft ctl explain says why it is not replaced`,
    );
  }
  const rule = newestRule(state);
  const streaming = countStreaming(rule, observations, id);
  if (rule !== null && streaming < rule.required) {
    return stopped(
      "commits_wait",
      `Reads work on node ${id}, commits wait: ${rule.required} standbys must confirm them and ${streaming} stream`,
      [
        whyStandbysAreMissing(state, observations),
        "Bring a standby back, or see synchronous_mode in docs/failover.md",
      ].filter(Boolean).join(". "),
    );
  }
  return writable(state, id, spareNodes(state, rule, streaming, group));
}

/** What keeps each standby of the sync rule from streaming, in its own words. */
function whyStandbysAreMissing(
  state: ClusterState,
  observations: Observations,
): string {
  return (newestRule(state)?.standbys ?? []).flatMap(({ id }) => {
    const seen = observations.get(id);
    if (seen?.agent !== "alive") return `Node ${id}: its agent does not answer`;
    const { state, trouble } = seen.report ?? {};
    return state === "streaming" ? [] : `Node ${id}: ${trouble ?? state}`;
  }).join(". ");
}

function whyUnknown(seen: Observation | undefined): string {
  return seen?.agent === "alive"
    ? "its PostgreSQL does not serve as one"
    : "its agent does not answer";
}

function countStreaming(
  rule: SyncRule | null,
  observations: Observations,
  primaryId: MemberId,
): number {
  const primary = observations.get(primaryId)?.report?.primary;
  if (primary?.isBlind) {
    return (rule?.standbys ?? []).filter(({ id }) => {
      const seen = observations.get(id);
      return seen?.agent === "alive" && seen.report?.following?.streaming;
    }).length;
  }
  const views = primary?.standbys ?? [];
  const isNamed = (id: MemberId): boolean =>
    rule?.standbys.some((copy) => copy.id === id) ?? false;
  return views.filter(({ copy, streaming }) => streaming && isNamed(copy.id))
    .length;
}

function writable(
  { members, mode, paused }: ClusterState,
  id: MemberId,
  spare: number,
): Service {
  const rest = paused
    ? "Failover is paused"
    : spare === 0
    ? "No further node may fail"
    : `${spare} more node${spare === 1 ? "" : "s"} may fail`;
  const isAlone = members.size > 1 && spare === 0 && mode !== "off";
  return {
    code: isAlone ? "unprotected" : "writable",
    writable: true,
    spareNodes: spare,
    text: `Writable on node ${id}. ${rest}`,
    next: isAlone ? "Bring the missing nodes back" : null,
  };
}

/** How many nodes may fail in the worst case while a majority remains and the sync rule can be met. */
function spareNodes(
  { mode }: ClusterState,
  rule: SyncRule | null,
  streaming: number,
  group: GroupView,
): number {
  const reached = group.voters.filter(({ isReached }) => isReached).length;
  const byMajority = reached - majorityOf(group);
  if (rule === null || rule.required === 0) return 0;
  const { standbys, required } = rule;
  // If the primary fails too, fewer than `required` standbys may be missing (R2).
  const byCoverage = streaming - (standbys.length - required);
  // If only standbys fail, `required` must remain. With two copies in mode quorum, the survivor commits alone (R6).
  const mayDegrade = mode === "quorum" && standbys.length === 1;
  const byCommits = mayDegrade ? streaming : streaming - required;
  return Math.max(0, Math.min(byMajority, byCoverage, byCommits));
}
