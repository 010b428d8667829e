/**
 * Applies the cluster's pg_hba rules to the local server. PostgreSQL validates new rules first. If it rejects one, the
 * previous rules stay in effect, so a typo does not lock clients out.
 *
 * @module
 */
import type { HbaRuleSet, RulesFault } from "../../instance/mod.ts";
import type { ReportPart } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { Stopwatch } from "../core/timing.ts";
import { LOGIN_CHECK_INTERVAL_MS } from "./login_check.ts";
import { type ServerFiles, wantedRules } from "./server_files.ts";

/** How long the last login stays evidence while PostgreSQL keeps the checks waiting. One slow check is only load. */
const MAX_UNANSWERED_MS = 2 * LOGIN_CHECK_INTERVAL_MS;
/** The delay before the rules are checked again after an attempt that failed. */
const RETRY_MS = 2000;
/** The interval between checks of refused rules. The operator may have corrected a file that they name. */
const RECHECK_MS = 5000;

/** The pg_hba rules of the local server, and whether clients can log in under them. */
export class ClientRules {
  #isChecking = false;
  /** The configuration version whose rules PostgreSQL parsed last. */
  #checkedVersion: number | null = null;
  /** When the rules may be checked again after a check that could not run. */
  #retryAtMs = -Infinity;
  /** When refused rules are checked again; infinite while none are refused. */
  #recheckAtMs = Infinity;
  /** The rules by which the server admits clients; null until PostgreSQL has accepted a set. */
  #applied: HbaRuleSet | null;
  /** Whether PostgreSQL must still reload the accepted rules. */
  #mustReload = false;
  #refused: RulesFault | null = null;
  readonly #unanswered = new Stopwatch();

  constructor(private readonly ctx: Context, private readonly files: ServerFiles) {
    this.#applied = ctx.pg.files.acceptedRules;
  }

  /**
   * Applies the rules once this node's PostgreSQL has accepted all of them, and checks that clients can log in.
   * The checks run in the background, so no change of primary waits for them.
   */
  async reconcile(): Promise<void> {
    const ctx = this.ctx;
    if (this.#isChecking) return;
    if (this.#mustReload) {
      if (this.#isOpen()) await this.files.apply();
      this.#mustReload = false;
      this.#applied = ctx.pg.files.acceptedRules;
    }

    const { nowMs } = ctx;
    const wanted = wantedRules(ctx);
    const areRulesDue = (wanted.version !== this.#checkedVersion || nowMs >= this.#recheckAtMs) &&
      nowMs >= this.#retryAtMs;
    const isLoginDue = this.#isOpen() && ctx.isAnswering && this.files.loginCheck.isDue;
    if (!areRulesDue && !isLoginDue) return;
    this.#isChecking = true;
    ctx.scope.spawn(() => this.#check(areRulesDue ? wanted : null));
  }

  #isOpen(): boolean {
    return this.ctx.isUp && this.files.rendered.hba === "open";
  }

  /**
   * Validates `wanted`, or checks a login if it is null. It runs in the background, so any error is logged and retried.
   */
  async #check(wanted: HbaRuleSet | null): Promise<void> {
    try {
      if (wanted) await this.#checkRules(wanted);
      else if (await this.files.loginCheck.run()) this.#mustReload = true;
    } catch (error) {
      this.ctx.warn(error);
      this.#retryAtMs = this.ctx.nowMs + RETRY_MS;
    }
    this.#isChecking = false;
    if (this.#mustReload) this.ctx.waker.wake();
  }

  async #checkRules(wanted: HbaRuleSet): Promise<void> {
    const { pg, log, options: { hba } } = this.ctx;
    // The image writes its first rules into the file at each start.
    const hasOperatorRules = hba.some(({ name }) => !name.startsWith("image_"));
    if (this.#checkedVersion === null && hasOperatorRules && JSON.stringify(hba) !== JSON.stringify(wanted.rules)) {
      log("warning", "[postgresql.hba] differs from the cluster's rules and is ignored: see pgraft ctl config show");
    }
    pg.files.wantRules(wanted);
    const fault = await pg.files.validateWantedRules();
    this.#checkedVersion = wanted.version;
    this.#recheckAtMs = fault ? this.ctx.nowMs + RECHECK_MS : Infinity;
    if (fault && fault.why === this.#refused?.why) return;

    this.#refused = fault;
    this.#mustReload = true;
    if (!fault) return;
    const effect = fault.blocksAllClients ? "No client can log in" : "The previous rules stay in force";
    log("error", `${fault.why}. ${effect}: correct the rule with pgraft ctl config set`);
  }

  /** What is wrong with this node's rules, or null. */
  get fault(): string | null {
    const { parseError } = this.files.loginCheck.status;
    return this.#refused?.why ?? (parseError && `PostgreSQL can't read its pg_hba.conf: ${parseError}`);
  }

  /** Why no client can log in on this node, or null. */
  whyLoginsFail(): string | null {
    const { parseError, result } = this.files.loginCheck.status;
    if (this.#refused?.blocksAllClients) return this.#refused.why;
    if (this.#applied?.rules.length === 0) return "there is no pg_hba rule";
    if (result.kind === "refused") return this.fault ?? result.why;
    // A standby tries no login, so it cannot tell whether it still has the rules of a closed server.
    return this.ctx.server?.kind === "standby" && parseError !== null ? this.fault : null;
  }

  /** The state of the rules and of logins, for the node's report. */
  report(): ReportPart {
    const { isAnswering, nowMs } = this.ctx;
    const login = this.files.loginCheck.status;
    const isUnanswered = this.#isOpen() && (!isAnswering || login.isUnanswered);

    const report: ReportPart = {};
    if (this.#unanswered.trueMs(isUnanswered, nowMs) >= MAX_UNANSWERED_MS) report.areLoginsUnknown = true;
    if (this.#applied) report.hbaVersion = this.#applied.version;
    if (this.#refused) report.hbaRefusedVersion = this.#checkedVersion ?? 0;
    if (login.result.kind === "full") report.isFull = true;
    return report;
  }
}
