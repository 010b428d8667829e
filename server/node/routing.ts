import {
  pause,
  pollUntil,
  present,
  shareResult,
  systemClock,
} from "../../base/mod.ts";
import { newestEpoch } from "../../pg/cluster/mod.ts";
import type { AgentReport, RouterReport } from "../../pg/policy/mod.ts";
import { parseCertificates } from "../http/mod.ts";
import {
  awaitWalPosition,
  type MemberQuestions,
  queryPasswordVerifier,
  queryWalPosition,
} from "../inspect/mod.ts";
import {
  askPeer,
  type BootstrapPeer,
  queryPeerSyncWaiters,
} from "../peers/mod.ts";
import {
  changeConfig,
  currentClusterConfig,
  type LocalPostgres,
  postgresCertificatesOf,
  routerAccessOf,
} from "../postgres/mod.ts";
import {
  type AgentQueries,
  AttachedRouters,
  CANCELLING_ROLES,
  type CancelLookupResult,
  type ClusterDescription,
  ClusterRoutes,
  listedRoleName,
  mergeProgress,
  mergeSessionAnswers,
  NO_SESSIONS,
  Router,
} from "../router/mod.ts";
import type { Node } from "./node.ts";

const QUESTION_TIMEOUT_MS = 2000;
/** How long a read of PostgreSQL's certificate authority is used. */
const AUTHORITY_MS = 5000;
const PHASES = ["unformed", "founding", "sealing", "granted", "open"];
const MAX_ROLE_LIST_CHARS = 2000;
const NOTE_ROLE_MS = { timeout: 10_000, retry: 100 };

/** A node's answers to the questions that concern routers. */
export type RouterAnswers = {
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

/** Anybody can send cancel requests. Spaced out, their lookups share one connection to each member. */
const LOOKUP_MS = { spacing: 15, longestWait: 2000 };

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
