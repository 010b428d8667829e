/**
 * Answers the questions that routers have for a node's PostgreSQL. A router has no login of its own, so each question
 * becomes a peer call to that node, whose agent (the component that manages its PostgreSQL) runs the query.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { MemberCall } from "../platform/member_call.ts";
import type { AgentQueries } from "./cluster_routes.ts";
import type { CancelLookupResult, SessionQuery } from "./data_path/questions.ts";
import { shareFreshCalls, WAITERS_INTERVAL_MS } from "./fresh_calls.ts";
import type { DatabaseSearch } from "./search/database_search.ts";

const VERIFIER_TIMEOUT_MS = 2000;
/** A search examines a database for what keeps sessions from moving to another server. It may be queued first. */
const SEARCH_TIMEOUT_MS = 10_000;
const SYNC_WAITERS_TIMEOUT_MS = 1000;
const QUERY_TIMEOUT_MS = 500;

/** Registers this node's handlers of the peer calls, and returns the functions that call any node's. */
export function registerAgentQueries(
  ha: Ha,
  search: DatabaseSearch,
  broadcastCancel: (query: SessionQuery) => Promise<CancelLookupResult>,
): AgentQueries {
  const { node } = ha;
  const findVerifier = (user: string) => queryPasswordVerifier(ha.requireInstance(), user);
  const findWaiters = shareFreshCalls(() => querySyncWaiters(ha.requireInstance()), node.clock, WAITERS_INTERVAL_MS);
  const runSearch = (database: string) => search.run(database);

  const verifierCall = new MemberCall(node, "verifier", findVerifier, { timeoutMs: VERIFIER_TIMEOUT_MS });
  const waitersCall = new MemberCall<null, number[]>(node, "sync_waiters", findWaiters, {
    timeoutMs: SYNC_WAITERS_TIMEOUT_MS,
  });
  const searchCall = new MemberCall(node, "search", runSearch, { timeoutMs: SEARCH_TIMEOUT_MS });

  return {
    verifier: (id, user) => verifierCall.ask(id, user),
    // `LoopQuestion` in data_path/questions.ts specifies the encoding of each answer.
    answer: async (question) => {
      switch (question.kind) {
        case "search":
          // A failure is returned as its message, which becomes the reason why the database's sessions cannot move.
          return JSON.stringify(await searchCall.ask(question.member, question.database).catch(messageOf));
        case "sync_waiters":
          return (await waitersCall.ask(question.member, null)).join(",");
        case "cancel":
          return JSON.stringify(await broadcastCancel(question));
      }
    },
  };
}

/** Returns a role's stored password; null if it has none. */
async function queryPasswordVerifier(instance: Instance, user: string): Promise<string | null> {
  const [row] = await queryBriefly<{ verifier: string | null }>(
    instance,
    "select rolpassword as verifier from pg_catalog.pg_authid where rolname = $1",
    user,
  );
  return row?.verifier ?? null;
}

/** Returns the process IDs of the backends that wait for standbys. */
async function querySyncWaiters(instance: Instance): Promise<number[]> {
  const text = "select pid from pg_catalog.pg_stat_activity where wait_event = 'SyncRep'";
  return (await queryBriefly<{ pid: number }>(instance, text)).map(({ pid }) => pid);
}

/** Runs a query on the agent's auxiliary connection, with a short timeout. */
function queryBriefly<T>(instance: Instance, text: string, ...params: string[]): Promise<T[]> {
  return instance.query<T>(text, params, { timeoutMs: QUERY_TIMEOUT_MS, connection: "auxiliary" });
}
