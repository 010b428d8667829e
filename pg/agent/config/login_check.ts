/**
 * Checks periodically that clients can log in. The agent's sessions stay open, so they would not notice a broken
 * pg_hba.conf.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { hasCode, type LoginCheck, sqlStateOf, TOO_MANY_CONNECTIONS } from "../../instance/mod.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import type { RoleNameCache } from "./role_names.ts";

/** The interval between two checks that clients can log in. */
export const LOGIN_CHECK_INTERVAL_MS = 5000;
/** The delay of the first check after the server opens to clients, when those that waited need the CPU. */
const FIRST_CHECK_MS = 1000;

/** The findings of the login check. */
interface LoginStatus {
  readonly result: LoginCheck;
  /** Why PostgreSQL cannot parse pg_hba.conf; null if it can. */
  readonly parseError: string | null;
  /** Whether the last check timed out. The other fields are then from an earlier check. */
  readonly isUnanswered: boolean;
}

const NO_FAILURE: LoginStatus = { result: { kind: "ok" }, parseError: null, isUnanswered: false };

/** The periodic check that clients can log in. */
export class LoginChecker {
  #status = NO_FAILURE;
  #dueAtMs = -Infinity;
  /** The password of the role that checks logins; null until this primary has set one. */
  #password: string | null = null;

  constructor(private readonly ctx: Context, private readonly roleNames: RoleNameCache) {}

  get status(): LoginStatus {
    return this.#status;
  }

  get isDue(): boolean {
    return this.ctx.nowMs >= this.#dueAtMs;
  }

  /**
   * Forgets the last check, and invalidates one that is running. Call it when the server opens or closes to clients.
   */
  reset(): void {
    this.#status = NO_FAILURE;
    this.#password = null;
    this.#dueAtMs = this.ctx.nowMs + FIRST_CHECK_MS;
  }

  /**
   * Checks that PostgreSQL can parse its pg_hba file and, on the primary, that a login succeeds. Returns whether the
   * file must be written and loaded again. A failure never causes a failover: the next primary would have the same
   * configuration.
   */
  async run(): Promise<{ readonly mustReload: boolean }> {
    const { pg, nowMs, log } = this.ctx;
    const nextAtMs = nowMs + LOGIN_CHECK_INTERVAL_MS;
    this.#dueAtMs = nextAtMs;
    try {
      // The cache shares this schedule, which runs only while the server responds.
      await this.roleNames.refresh();
      const login = await this.#tryLogin();
      this.#status = { ...this.#status, isUnanswered: false };
      const parseError = await pg.status.findRulesFault(SHORT_QUERY);
      // Only `reset()` moves the due time during a check. The findings then describe rules that were replaced.
      const wasReset = this.#dueAtMs !== nextAtMs;
      if (wasReset) return { mustReload: false };

      return this.#recordFindings(login, parseError);
    } catch (error) {
      // A check that could not run says nothing about clients, whatever the cause.
      const isUnanswered = hasCode(error, "locked") || hasCode(error, "timeout");
      this.#status = { ...this.#status, isUnanswered };
      log("debug", "login_check_failed", "Could not check that clients can log in", { reason: messageOf(error) });
      return { mustReload: false };
    }
  }

  /** Stores the findings of a completed check, and logs each failure when it first appears. */
  #recordFindings(login: LoginCheck, parseError: string | null): { readonly mustReload: boolean } {
    const { log } = this.ctx;
    const previous = this.#status;
    if (parseError !== null && previous.parseError === null) {
      log("error", "hba_file_invalid", "PostgreSQL could not parse pg_hba.conf", { reason: parseError });
    }
    if (login.kind === "refused" && previous.result.kind !== "refused") {
      log("error", "client_logins_rejected", "Clients cannot log in", { reason: login.why });
    }
    this.#status = { result: login, parseError, isUnanswered: false };

    const isBroken = login.kind === "refused" || parseError !== null;
    // A file that has just been repaired must be loaded, too.
    const wasUnparsable = previous.parseError !== null;
    return { mustReload: isBroken || wasUnparsable };
  }

  /** Logs in to a primary with a dedicated role. After a refusal, resets that role and tries once more. */
  async #tryLogin(): Promise<LoginCheck> {
    const { server, pg } = this.ctx;
    const { logins } = pg;
    // A standby is not tested, because it cannot set the role's password.
    if (server?.kind !== "primary") return { kind: "ok" };
    const first = this.#password === null ? null : await logins.checkLogin(this.#password);
    if (first && first.kind !== "refused") return first;
    // The role may have been dropped or changed, which says nothing about clients.
    try {
      this.#password = await logins.resetLoginCheckRole();
    } catch (error) {
      // Superusers among the clients may have taken the reserved slots too.
      if (sqlStateOf(error) === TOO_MANY_CONNECTIONS) return { kind: "full" };
      // If the role cannot be reset, the refusal stands. Without a first attempt, the check has no result.
      if (first) return first;
      throw error;
    }
    return await logins.checkLogin(this.#password);
  }
}
