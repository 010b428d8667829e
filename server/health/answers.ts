import { join } from "node:path";
import {
  formatHostPort,
  type HostPort,
  messageOf,
  present,
  probePort,
  systemClock,
  withDeadline,
  withTimeout,
} from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { crashForDrill } from "../ha/member_tasks.ts";
import type { BootstrapPeer } from "../members/bootstrap_decision.ts";
import { queryBootstrapState } from "../members/peer_calls.ts";
import { digestSecrets } from "../members/shared_secrets.ts";
import { hasJoined, type Node } from "../node.ts";
import { Problem } from "../platform/http/problem.ts";
import type { AuditEntry } from "../platform/observe/audit.ts";
import type { RecentLogEvent } from "../platform/observe/logging.ts";
import { askPeer } from "../platform/peers/calls.ts";
import { queryMoveRisks } from "../router/queries.ts";
import { createRouterAnswers } from "../router/service.ts";
import { changeCatalog, queryDatabases, queryUsers } from "./catalog.ts";
import { createInspectConnection } from "./connection.ts";
import {
  type DatabaseFacts,
  type LinkFacts,
  type MemberFacts,
  querySlots,
} from "./facts.ts";
import {
  createVitalsMeter,
  measureMachine,
  queryDatabaseFacts,
} from "./gather.ts";
import { pageOfAgentLog, readServerLogPage } from "./logs.ts";
import type { AskMember, MemberAnswers } from "./questions.ts";
import type { ChartSampleJson } from "./schemas.ts";
import {
  querySessions,
  signalSession,
  watchForCancelledWait,
} from "./sessions.ts";

const PROBE_TIMEOUT_MS = 2000;
/** Longer than a member waits for its PostgreSQL, so that it can still say that this hangs. */
const READ_TIMEOUT_MS = 4000;
/** Shorter than the default timeout of `ctl`. */
const SIGNAL_TIMEOUT_MS = 9000;
/** A removal waits for this answer, often from a machine that is gone. */
const DIGESTS_TIMEOUT_MS = 1000;
/** The requests that change something, so that their outcome is unknown without an answer. */
const CHANGE_TIMEOUTS_MS: Partial<Record<keyof MemberAnswers, number>> = {
  cancel: SIGNAL_TIMEOUT_MS,
  terminate: SIGNAL_TIMEOUT_MS,
  change_catalog: 50_000,
  crash: 20_000,
};

const CLOCK = systemClock();

function requirePostgres({ local }: Node): Instance {
  if (local) return local.instance;
  throw new Problem("conflict", "It is a witness, which has no PostgreSQL");
}

/** An operator's queries stay out of a takeover. */
function queryableInstance(node: Node): Instance {
  const instance = requirePostgres(node);
  if (node.ha?.state().phase.kind === "open") return instance;
  throw new Problem(
    "conflict",
    "Its PostgreSQL is not asked while the cluster has no primary; see pgraft ctl explain",
  );
}

/** What a node remembers of its recent past. */
interface NodeRecords {
  recentLogs(): readonly RecentLogEvent[];
  auditedChanges(): readonly AuditEntry[];
  samples(): readonly ChartSampleJson[];
}

/** Creates a node's answers to the questions of operators. */
export function createMemberAnswers(
  node: Node,
  { recentLogs, auditedChanges, samples }: NodeRecords,
): MemberAnswers {
  const serverLog = join(node.config.node.dataDir, "run", "server.log");
  const run = Date.now().toString(36);
  const connected = createInspectConnection(
    () => queryableInstance(node),
    CLOCK,
  );
  return {
    agent_log: (request) =>
      Promise.resolve(pageOfAgentLog(recentLogs(), run, request)),
    postgresql_log: (request) => {
      requirePostgres(node);
      return readServerLogPage(serverLog, request);
    },
    sessions: ({ pid }) => connected((query) => querySessions(query, pid)),
    cancel: (target) =>
      connected((query) =>
        watchForCancelledWait(
          serverLog,
          () => signalSession(query, CLOCK, "cancel", target),
        )
      ),
    terminate: (target) =>
      connected((query) => signalSession(query, CLOCK, "terminate", target)),
    users: () => connected(queryUsers),
    databases: () => connected(queryDatabases),
    change_catalog: (change) => changeCatalog(queryableInstance(node), change),
    crash: ({ epoch }) => {
      const instance = queryableInstance(node);
      return crashForDrill(
        present(node.ha, "a node with a primary has joined"),
        instance,
        epoch,
      );
    },
    secret_digests: ({ salt }) => digestSecrets(node.config, salt),
    slots: () => connected(querySlots),
    vitals: createVitalsMeter(
      node,
      (...asked) => connected((query) => query(...asked)),
    ),
    samples: () => Promise.resolve(samples()),
    audit: ({ limit }) => Promise.resolve(auditedChanges().slice(-limit)),
    ...createRouterAnswers(node),
    move_risks: ({ from }) =>
      connected(() => queryMoveRisks(queryableInstance(node), CLOCK, from)),
    facts: () =>
      gatherFacts(
        node,
        async () => node.local && await connected(queryDatabaseFacts),
      ),
  };
}

async function gatherFacts(
  node: Node,
  queryDatabase: () => Promise<DatabaseFacts | null>,
): Promise<MemberFacts> {
  const [links, database, machine] = await Promise.all([
    probeLinks(node),
    queryDatabase().then(
      (database) => ({ database, databaseError: null }),
      (error) => ({ database: null, databaseError: messageOf(error) }),
    ),
    measureMachine(node),
  ]);
  return { version: node.version, ...machine, links, ...database };
}

function peersOf(node: Node): BootstrapPeer[] {
  const members = hasJoined(node) ? node.raft.status().members : [];
  return members.filter(({ id }) => id !== node.config.node.id).map((
    { id, address },
  ) => ({ id, address }));
}

function probeLinks(node: Node): Promise<LinkFacts[]> {
  return Promise.all(
    peersOf(node).flatMap((peer) => {
      const postgres = node.local &&
        node.ha?.state().members.get(peer.id);
      return [
        probeRaft(node, peer),
        ...postgres ? [probePostgres(peer.id, postgres)] : [],
      ];
    }),
  );
}

/** Every version answers this call, and only after both sides have authenticated. */
async function probeRaft(node: Node, peer: BootstrapPeer): Promise<LinkFacts> {
  const link = { to: peer.id, port: "Raft", address: peer.address } as const;
  const sentMs = CLOCK.nowMs();
  try {
    const { nowMs } = await queryBootstrapState(
      node.relay.http(),
      peer,
      node.stopping.signal,
    );
    if (nowMs === undefined) return { ...link, error: null };
    const roundTripMs = Math.ceil(CLOCK.nowMs() - sentMs);
    const aheadMs = nowMs + roundTripMs / 2 - Date.now();
    return { ...link, error: null, clock: { aheadMs, roundTripMs } };
  } catch (error) {
    return { ...link, error: messageOf(error) };
  }
}

async function probePostgres(to: number, place: HostPort): Promise<LinkFacts> {
  const state = await withDeadline(
    CLOCK,
    PROBE_TIMEOUT_MS,
    undefined,
    (signal) => probePort(place, signal),
  );
  const why = state.kind === "unknown" ? state.why : "connection refused";
  const error = state.kind === "listening" ? null : why;
  return { to, port: "PostgreSQL", address: formatHostPort(place), error };
}

/** Creates the function that asks this node directly, and the others over the peer connection. */
export function createAskMember(node: Node, own: MemberAnswers): AskMember {
  return async (id, question, input) => {
    const peer = peersOf(node).find((one) => one.id === id);
    if (!peer && id !== node.config.node.id) {
      throw new Problem("not_found", `Node ${id} is not a member`);
    }
    const isChange = question in CHANGE_TIMEOUTS_MS;
    const timeoutMs = CHANGE_TIMEOUTS_MS[question] ??
      (question === "secret_digests" ? DIGESTS_TIMEOUT_MS : READ_TIMEOUT_MS);
    try {
      if (peer) {
        return await askPeer(
          node.relay.http(),
          peer,
          { question, input },
          timeoutMs,
        );
      }
      const answer = await withTimeout(own[question](input), {
        clock: CLOCK,
        timeoutMs,
      });
      if (answer !== null) return answer.value;
      throw new Problem(
        isChange ? "outcome_unknown" : "conflict",
        "It took too long; its disk may be stuck",
      );
    } catch (error) {
      if (error instanceof Problem || !peer) throw refusalOf(id, error);
      throw new Problem(
        isChange ? "outcome_unknown" : "conflict",
        `Node ${id} does not answer at ${peer.address}: start pgraft there, or check the network (${
          messageOf(error)
        })`,
      );
    }
  };
}

function refusalOf(id: number, error: unknown): Problem {
  const code = error instanceof Problem ? error.code : "internal";
  // This is about the two nodes, and not about the operator's right.
  if (code === "forbidden") {
    return new Problem(
      "conflict",
      `Node ${id} does not know this node as a member, and may be starting: try again`,
    );
  }
  return new Problem(
    code === "internal" ? "conflict" : code,
    `Node ${id}: ${messageOf(error)}`,
  );
}
