import { present, systemClock } from "../../base/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import {
  awaitWalPosition,
  type MemberQuestions,
  queryPasswordVerifier,
  queryWalPosition,
} from "../inspect/mod.ts";
import { askPeer, queryPeerSyncWaiters } from "../peers/mod.ts";
import {
  type LocalPostgres,
  postgresCertificatesOf,
  routerAccessOf,
} from "../postgres/mod.ts";
import { type AgentQueries, startRouter } from "../router/mod.ts";
import type { Node } from "./node.ts";

const QUESTION_TIMEOUT_MS = 2000;

/** A node's answers to the questions that concern routers. */
export type RouterAnswers = {
  readonly [K in "verifier" | "flush_position" | "await_replay" | "survey"]: (
    input: MemberQuestions[K][0],
  ) => Promise<MemberQuestions[K][1]>;
};

/** Starts the node's router, if one is configured. */
export async function startNodeRouter(node: Node): Promise<void> {
  const { config, machine, raft, relay } = node;
  node.router = await startRouter({
    id: config.node.id,
    certificates: postgresCertificatesOf(config.postgresql),
    router: config.router,
    raft: config.raft,
    access: routerAccessOf(config),
  }, {
    clock: systemClock(),
    state: () => machine.cluster(),
    observations: () => node.ha?.reports.observations() ?? null,
    confirm: (timeoutMs) => raft.read(() => {}, { timeoutMs }),
    syncWaiters: async (member) => {
      if (member === config.node.id) return await node.syncWaiters();
      const peer = raft.status().members.find(({ id }) => id === member);
      if (!peer) throw new Error(`Node ${member} is no member`);
      return await queryPeerSyncWaiters(relay.http(), peer);
    },
    agents: agentQueriesOf(node),
    onReport: () => node.ha?.routerChanged(),
  });
}

function agentQueriesOf(node: Node): AgentQueries {
  const own = createRouterAnswers(node);
  const ask = async <K extends keyof RouterAnswers>(
    id: number,
    question: K,
    input: MemberQuestions[K][0],
  ): Promise<MemberQuestions[K][1]> => {
    if (id === node.config.node.id) return await own[question](input);
    const peer = node.raft.status().members.find((one) => one.id === id);
    if (!peer) throw new Error(`Node ${id} is no member`);
    const asked = { question, input };
    return await askPeer(node.relay.http(), peer, asked, QUESTION_TIMEOUT_MS);
  };
  return {
    verifier: (id, user) => ask(id, "verifier", { user }),
    flushPosition: (id, epoch) => ask(id, "flush_position", { epoch }),
    awaitReplay: (id, epoch, lsn) => ask(id, "await_replay", { epoch, lsn }),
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
    survey: async () => await node.router?.survey() ?? {},
  };
}
