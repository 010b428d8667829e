import { messageOf } from "../../base/mod.ts";
import { newestConfig } from "../cluster/mod.ts";
import type { HbaRuleSet, LoginCheck } from "../instance/mod.ts";
import type { WithObserved } from "./latest_view.ts";

/** The interval between two checks that clients can log in. */
const CHECK_INTERVAL_MS = 5000;
/** The delay of the first check after an opening, when the clients that waited need the processor. */
const FIRST_CHECK_MS = 1000;
const QUERY_TIMEOUT_MS = 1000;

/** The periodic check that clients can log in. */
export interface WithLoginCheck extends WithObserved {
  readonly loginCheck: {
    result: LoginCheck;
    /** Why PostgreSQL cannot parse pg_hba.conf; null if it can. */
    parseError: string | null;
    /** The password of the role that checks logins; null until this primary has set one. */
    password: string | null;
    dueAtMs: number;
  };
}

/** Creates `agent.loginCheck`. */
export function createLoginCheckPart(): WithLoginCheck["loginCheck"] {
  return {
    result: { kind: "ok" },
    parseError: null,
    password: null,
    dueAtMs: -Infinity,
  };
}

/** Returns the pg_hba rules of the cluster, or those of this node's file before the cluster is founded. */
export function wantedHbaRules({ options }: WithLoginCheck): HbaRuleSet {
  const config = newestConfig(options.ports.state());
  return config
    ? { version: config.version, rules: config.hba }
    : { version: 0, rules: options.hba };
}

/** Forgets the last check. The server is opening or closing. */
export function resetLoginCheck({ loginCheck, options }: WithLoginCheck): void {
  loginCheck.parseError = null;
  loginCheck.password = null;
  loginCheck.result = { kind: "ok" };
  loginCheck.dueAtMs = options.clock.nowMs() + FIRST_CHECK_MS;
}

/**
 * Checks that PostgreSQL can parse its pg_hba file and, on the primary, that a login succeeds. A failure is reported
 * and has the file written again. It never causes a failover: the next primary would have the same configuration.
 *
 * @returns Whether the file must be written and loaded again.
 */
export async function checkClientLogins(
  agent: WithLoginCheck,
): Promise<boolean> {
  const { loginCheck, options: { instance, clock, log } } = agent;
  const nextAtMs = clock.nowMs() + CHECK_INTERVAL_MS;
  loginCheck.dueAtMs = nextAtMs;
  try {
    const login = await tryLogin(agent);
    const parseError = await instance.findRulesFault({
      timeoutMs: QUERY_TIMEOUT_MS,
    });
    const wasReset = loginCheck.dueAtMs !== nextAtMs;
    if (wasReset) return false;
    if (parseError !== null && loginCheck.parseError === null) {
      log("error", `PostgreSQL can't read its pg_hba.conf: ${parseError}`);
    }
    if (login.kind === "refused" && loginCheck.result.kind !== "refused") {
      log("error", `Clients cannot log in. ${login.why}`);
    }
    // A file that has just been repaired must be loaded, too.
    const mustReload = login.kind === "refused" ||
      (parseError ?? loginCheck.parseError) !== null;
    loginCheck.parseError = parseError;
    loginCheck.result = login;
    return mustReload;
  } catch (error) {
    log(
      "debug",
      `Could not check that clients can log in: ${messageOf(error)}`,
    );
    return false;
  }
}

async function tryLogin(
  { loginCheck, observed: { view }, options: { instance } }: WithLoginCheck,
): Promise<LoginCheck> {
  if (view?.server.kind !== "primary") return { kind: "ok" };
  const first = loginCheck.password === null
    ? null
    : await instance.checkLogin(loginCheck.password);
  if (first !== null && first.kind !== "refused") return first;
  // The role may have been dropped or changed, which says nothing about clients.
  try {
    loginCheck.password = await instance.resetLoginCheckRole();
  } catch (error) {
    if (first === null) throw error;
    return first;
  }
  return await instance.checkLogin(loginCheck.password);
}
