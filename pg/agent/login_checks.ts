import { messageOf } from "../../base/mod.ts";
import { newestConfig } from "../cluster/mod.ts";
import type { HbaRuleSet, LoginCheck } from "../instance/mod.ts";
import type { AgentState } from "./agent_state.ts";

/** The interval between two checks that clients can log in. */
const CHECK_INTERVAL_MS = 5000;
/** The delay of the first check after an opening, when the clients that waited need the processor. */
const FIRST_CHECK_MS = 1000;
const QUERY_TIMEOUT_MS = 1000;

/** Returns the pg_hba rules of the cluster, or those of this node's file while the cluster has none. */
export function wantedHbaRules({ options }: AgentState): HbaRuleSet {
  const config = newestConfig(options.ports.state());
  return config?.hba
    ? { version: config.version, rules: config.hba }
    : { version: 0, rules: options.hba };
}

/** Forgets the last check. The server is opening or closing. */
export function resetLoginCheck({ lettingIn, options }: AgentState): void {
  lettingIn.unread = null;
  lettingIn.password = null;
  lettingIn.login = { kind: "ok" };
  lettingIn.loginCheckAtMs = options.clock.nowMs() + FIRST_CHECK_MS;
}

/**
 * Checks that PostgreSQL can parse its pg_hba file and, on the primary, that a login succeeds. A failure is reported
 * and has the file written again. It never causes a failover: the next primary would have the same configuration.
 */
export async function checkClientLogins(agent: AgentState): Promise<void> {
  const { lettingIn, options: { instance, clock, log } } = agent;
  const nextAtMs = clock.nowMs() + CHECK_INTERVAL_MS;
  lettingIn.loginCheckAtMs = nextAtMs;
  try {
    const login = await tryLogin(agent);
    const unread = await instance.findRulesFault({
      timeoutMs: QUERY_TIMEOUT_MS,
    });
    const wasReset = lettingIn.loginCheckAtMs !== nextAtMs;
    if (wasReset) return;
    if (unread !== null && lettingIn.unread === null) {
      log("error", `PostgreSQL can't read its pg_hba.conf: ${unread}`);
    }
    if (login.kind === "refused" && lettingIn.login.kind !== "refused") {
      log("error", `Clients cannot log in. ${login.why}`);
    }
    // A file that has just been repaired must be loaded, too.
    lettingIn.mustReload ||= login.kind === "refused" ||
      (unread ?? lettingIn.unread) !== null;
    lettingIn.unread = unread;
    lettingIn.login = login;
  } catch (error) {
    log(
      "debug",
      `Could not check that clients can log in: ${messageOf(error)}`,
    );
  }
}

async function tryLogin(
  { lettingIn, view, options: { instance } }: AgentState,
): Promise<LoginCheck> {
  if (view?.server.kind !== "primary") return { kind: "ok" };
  const first = lettingIn.password === null
    ? null
    : await instance.checkLogin(lettingIn.password);
  if (first !== null && first.kind !== "refused") return first;
  // The role may have been dropped or changed, which says nothing about clients.
  try {
    lettingIn.password = await instance.resetLoginCheckRole();
  } catch (error) {
    if (first === null) throw error;
    return first;
  }
  return await instance.checkLogin(lettingIn.password);
}

/** Returns what is wrong with this node's pg_hba rules, or null. */
export function describeHbaFault(
  { lettingIn: { refused, unread } }: AgentState,
): string | null {
  if (refused !== null) return refused.why;
  return unread === null
    ? null
    : `PostgreSQL can't read its pg_hba.conf: ${unread}`;
}

/** Returns why no client can log in on this node, or null. */
export function whyLoginsFail(agent: AgentState): string | null {
  const { refused, unread, login, inForce } = agent.lettingIn;
  if (refused?.isShut) return refused.why;
  if (inForce?.rules.length === 0) return "there is no pg_hba rule";
  if (login.kind === "refused") return describeHbaFault(agent) ?? login.why;
  // A standby tries no login, so it cannot tell whether it still has the rules of a closed server.
  const isStandby = agent.view?.server.kind === "standby";
  return isStandby && unread !== null ? describeHbaFault(agent) : null;
}
