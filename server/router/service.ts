import {
  type Clock,
  pause,
  pollUntil,
  present,
  shareResult,
  systemClock,
} from "../../base/mod.ts";
import { newestEpoch } from "../../pg/cluster/mod.ts";
import type { AgentReport, RouterReport } from "../../pg/policy/mod.ts";
import { changeConfig, currentClusterConfig } from "../ha/cluster_config.ts";
import type { LocalPostgres } from "../ha/ha.ts";
import {
  postgresCertificatesOf,
  routerAccessOf,
} from "../ha/local_postgres.ts";
import type { MemberQuestions } from "../health/questions.ts";
import type { BootstrapPeer } from "../members/bootstrap_decision.ts";
import { queryPeerSyncWaiters } from "../members/peer_calls.ts";
import type { Node } from "../node.ts";
import { parseCertificates } from "../platform/http/tls_files.ts";
import { askPeer } from "../platform/peers/calls.ts";
import {
  AttachedRouters,
  type ClusterDescription,
} from "./attached_routers.ts";
import { type AgentQueries, ClusterRoutes } from "./cluster_routes.ts";
import {
  type CancelLookupResult,
  mergeSessionAnswers,
  NO_SESSIONS,
} from "./loop/messages.ts";
import {
  awaitWalPosition,
  queryPasswordVerifier,
  queryWalPosition,
} from "./queries.ts";
import { CANCELLING_ROLES, listedRoleName } from "./route_table.ts";
import { Router } from "./router.ts";
import { mergeProgress } from "./thread_pool.ts";

const QUESTION_TIMEOUT_MS = 2000;
/** How long a read of PostgreSQL's certificate authority is used. */
const AUTHORITY_MS = 5000;
const PHASES = ["unformed", "founding", "sealing", "granted", "open"];
const MAX_ROLE_LIST_CHARS = 2000;
const NOTE_ROLE_MS = { timeout: 10_000, retry: 100 };
/** Anybody can send cancel requests. Spaced out, their lookups share one connection to each member. */
const LOOKUP_MS = { spacing: 15, longestWait: 2000 };
/** The timeout of the query for waiting backends. */
const QUERY_TIMEOUT_MS = 500;
/** The minimum interval between queries. Router clients can trigger any number of requests, so these share a query. */
const QUERY_INTERVAL_MS = 20;

/** A node's answers to the questions that concern routers. */
type RouterAnswers = {
  readonly [K in "verifier" | "flush_position" | "await_replay" | "routers"]: (
    input: MemberQuestions[K][0],
  ) => Promise<MemberQuestions[K][1]>;
};

/** Starts the node's router, if one is configured, and its service for routers that run alone. */
export async function startNodeRouter(node: Node): Promise<void> {
  const { config, machine, raft, stopping: { signal } } = node;
  if (!config.postgresql.managed) return;
  const clock = systemClock();
  const { electionTimeoutMs } = config.raft;
  const hasLeader = (): boolean =>
    node.raftRuns && raft.leadership().leaderId !== 0;
  const source = new ClusterRoutes({
    id: config.node.id,
    settings: config.router,
    electionTimeoutMs,
    clock,
    signal,
    agents: agentQueriesOf(node),
    state: () => machine.cluster(),
    observations: () => node.ha?.reports.observations() ?? null,
    hasLeader,
    confirm: (timeoutMs) => raft.read(() => {}, { timeoutMs }),
  });
  const certificates = postgresCertificatesOf(config.postgresql);
  const access = routerAccessOf(config);
  const onReport = (): void => node.ha?.routerChanged();
  const readAuthority = shareResult(
    () =>
      Promise.resolve(
        certificates && Deno.readTextFile(certificates.ca).catch(() => ""),
      ),
    { nowMs: () => clock.nowMs(), forMs: AUTHORITY_MS },
  );
  let authority = await readAuthority();
  const describe = (): ClusterDescription => {
    // An answer can't wait for the file, so it is read for the next one.
    void readAuthority().then((text) => authority = text);
    const state = machine.cluster();
    return {
      apis: [...machine.members().values()].filter(({ id }) =>
        state.members.has(id)
      ).map(({ api }) => api),
      access,
      authority: authority && parseCertificates(authority).join(""),
      electionTimeoutMs,
      progress: node.ha
        ? PHASES.length * newestEpoch(state) + PHASES.indexOf(state.phase.kind)
        : 0,
      hasLeader: hasLeader(),
    };
  };
  const attached = node.attachedRouters = new AttachedRouters(source, {
    describe,
    clock,
    onReport,
  });
  signal.addEventListener("abort", () => attached.stop());
  if (config.router.readWrite === null && config.router.readOnly === null) {
    return;
  }
  node.router = await Router.start({
    settings: config.router,
    certificates,
    access,
    electionTimeoutMs,
    clock,
    source,
    onReport,
  });
}

/** Passes the routes on to all routers. Call it when the state or a report may have changed. */
export function refreshRoutes({ router, attachedRouters }: Node): void {
  router?.refreshRoutes();
  attachedRouters?.refreshRoutes();
}

/** How far this node's router and those that run alone have come before a planned stop; null without any. */
export function routerReportOf(
  { router, attachedRouters }: Node,
): RouterReport | null {
  const reports = [router?.report() ?? [], attachedRouters?.reports() ?? []]
    .flat();
  if (reports.length === 0) return null;
  return {
    ...mergeProgress(reports),
    patienceMs: Math.max(...reports.map((one) => one.patienceMs)),
  };
}

/** The list is a parameter of the cluster, so an operator can see it in the history, and clear it. */
async function noteCancellingRole(node: Node, user: string): Promise<void> {
  const ha = present(node.ha, "a member");
  const added = await pollUntil(async () => {
    const { version, parameters } = currentClusterConfig(ha.state());
    const listed = parameters[CANCELLING_ROLES]?.split(",").map((one) =>
      one.trim()
    ) ?? [];
    if (
      listed.includes(listedRoleName(user)) || listed.includes("*")
    ) return true;
    const roles = [...listed, listedRoleName(user)].join();
    return await changeConfig(ha, {
      parameters: {
        [CANCELLING_ROLES]: roles.length > MAX_ROLE_LIST_CHARS ? "*" : roles,
      },
      replaces: false,
      cluster: {},
      hba: null,
      author: "a router",
      comment:
        "The role cancels statements by process ID, so its sessions no longer move",
      expectedVersion: version,
    }).catch(() => null);
  }, {
    clock: ha.clock,
    timeoutMs: NOTE_ROLE_MS.timeout,
    everyMs: NOTE_ROLE_MS.retry,
    signal: node.stopping.signal,
  });
  if (added === null) {
    throw new Error("The cluster's configuration could not be changed");
  }
}

function agentQueriesOf(node: Node): AgentQueries {
  const own = createRouterAnswers(node);
  const clock = systemClock();
  let nextLookupMs = 0;
  const peerOf = (id: number): BootstrapPeer => {
    const peer = node.raft.status().members.find((one) => one.id === id);
    if (peer) return peer;
    throw new Error(`Node ${id} is no member`);
  };
  const ask = async <K extends keyof RouterAnswers>(
    id: number,
    question: K,
    input: MemberQuestions[K][0],
  ): Promise<MemberQuestions[K][1]> => {
    if (id === node.config.node.id) return await own[question](input);
    const asked = { question, input };
    return await askPeer(
      node.relay.http(),
      peerOf(id),
      asked,
      QUESTION_TIMEOUT_MS,
    );
  };
  return {
    verifier: (id, user) => ask(id, "verifier", { user }),
    flushPosition: (id, epoch) => ask(id, "flush_position", { epoch }),
    awaitReplay: (id, epoch, lsn) => ask(id, "await_replay", { epoch, lsn }),
    syncWaiters: async (id) =>
      id === node.config.node.id
        ? await node.syncWaiters()
        : await queryPeerSyncWaiters(node.relay.http(), peerOf(id)),
    noteCancellingRole: (user) => noteCancellingRole(node, user),
    async cancel({ pid, key }): Promise<CancelLookupResult> {
      const waitMs = Math.max(0, nextLookupMs - clock.nowMs());
      if (waitMs > LOOKUP_MS.longestWait) return NO_SESSIONS;
      nextLookupMs = clock.nowMs() + waitMs + LOOKUP_MS.spacing;
      if (waitMs > 0) await pause(clock, waitMs, node.stopping.signal);
      const asked = [...node.machine.cluster().members.keys()]
        .filter((id) => !node.ha?.reports.isLost(id))
        .map((id) =>
          ask(id, "routers", { kind: "cancel", pid, key }).catch(() =>
            NO_SESSIONS
          )
        );
      const taken = Promise.any(
        asked.map((one) =>
          one.then((answer) => answer.isTaken ? answer : Promise.reject())
        ),
      );
      return await taken.catch(async () =>
        mergeSessionAnswers(await Promise.all(asked))
      );
    },
  };
}

/** Creates a node's answers to the questions of routers, and about its own router. */
export function createRouterAnswers(node: Node): RouterAnswers {
  const local = (): LocalPostgres => present(node.local, "PostgreSQL");
  const report = (): AgentReport | null =>
    node.ha?.reports.report(node.config.node.id) ?? null;
  return {
    verifier: async ({ user }) =>
      await queryPasswordVerifier(local().instance, user),
    flush_position: async ({ epoch }) => {
      const { lsn, isStandby } = await queryWalPosition(local().instance);
      return !isStandby && report()?.primary?.epoch === epoch ? lsn : null;
    },
    // A position says nothing in the history of another epoch.
    await_replay: async ({ epoch, lsn }) => {
      if ((report()?.primary ?? report()?.following)?.epoch !== epoch) return 0;
      const { instance, binaries: { major } } = local();
      return await awaitWalPosition(instance, {
        lsn,
        major,
        clock: systemClock(),
      });
    },
    routers: async (query) =>
      mergeSessionAnswers(
        await Promise.all([node.router, node.attachedRouters].map((one) =>
          one?.query(query) ?? NO_SESSIONS
        )),
      ),
  };
}

/** Finds the pids of the local backends that wait for synchronous replication. */
export type FindSyncWaiters = () => Promise<ReadonlySet<number>>;

/**
 * Creates the lookup of backends that wait for synchronous replication. Each caller gets the result of a query that
 * started after its call, on a dedicated connection.
 *
 * @param local This node's PostgreSQL; null where it has none.
 * @param clock The time source.
 */
export function createSyncWaiterLookup(
  local: LocalPostgres | null,
  clock: Clock,
): FindSyncWaiters {
  let next: Promise<ReadonlySet<number>> | null = null;
  let current: Promise<unknown> = Promise.resolve();
  let lookedMs = -Infinity;

  async function lookAfter(
    former: Promise<unknown>,
  ): Promise<ReadonlySet<number>> {
    await former;
    const pauseMs = lookedMs + QUERY_INTERVAL_MS - clock.nowMs();
    if (pauseMs > 0) {
      await pause(clock, pauseMs);
    }
    next = null;
    lookedMs = clock.nowMs();
    return await querySyncWaiters(local);
  }

  return () => {
    if (next) return next;
    next = lookAfter(current);
    current = next.catch(() => {});
    return next;
  };
}

async function querySyncWaiters(
  local: LocalPostgres | null,
): Promise<ReadonlySet<number>> {
  if (!local) return new Set();
  const rows = await local.instance.query<{ pid: number }>(
    "select pid from pg_catalog.pg_stat_activity where wait_event = 'SyncRep'",
    [],
    { timeoutMs: QUERY_TIMEOUT_MS, connection: "waits" },
  );
  return new Set(rows.map(({ pid }) => pid));
}
