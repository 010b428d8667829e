/**
 * Applies the cluster's pg_hba rules to the local server. PostgreSQL validates new rules first. If it rejects one, the
 * previous rules stay in effect, so a typo does not lock clients out.
 *
 * A change takes two calls of `reconcile()`, because only the agent's loop rewrites and reloads the active files:
 *
 *     reconcile() -> background validation -> sets #mustReload, wakes the loop -> reconcile() -> reload
 *
 * @module
 */
import type { HbaRuleSet, RulesFault } from "../../instance/mod.ts";
import type { ReportPart } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { Stopwatch } from "../core/timing.ts";
import { LOGIN_CHECK_INTERVAL_MS } from "./login_check.ts";
import { type ServerFiles, wantedRules } from "./server_files.ts";

/** How long checks may go unanswered before logins are reported as unknown. It tolerates one slow check. */
const MAX_UNANSWERED_MS = 2 * LOGIN_CHECK_INTERVAL_MS;
/** The delay before the rules are checked again after an attempt that failed. */
const RETRY_MS = 2000;
/** The interval between checks of refused rules. The operator may have corrected a file that they name. */
const RECHECK_MS = 5000;

/** PostgreSQL's verdict on the rules of the configuration version that it parsed last. */
type Validation =
  | { readonly kind: "unchecked" }
  | { readonly kind: "accepted"; readonly version: number }
  | { readonly kind: "refused"; readonly version: number; readonly fault: RulesFault; readonly recheckAtMs: number };

/** The pg_hba rules of the local server, and whether clients can log in under them. */
export class ClientRules {
  /** Whether a validation or a login check is running. At most one runs at a time. */
  #isChecking = false;
  #validation: Validation = { kind: "unchecked" };
  /** When the rules may be checked again after a check that could not run. */
  #retryAtMs = -Infinity;
  /** The rules by which the server admits clients; null until PostgreSQL has accepted a set. */
  #applied: HbaRuleSet | null;
  /** Whether PostgreSQL must still reload the accepted rules. */
  #mustReload = false;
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
      // A server that is stopped or closed to clients loads the rules when it opens.
      if (this.#isOpen()) await this.files.apply();
      this.#mustReload = false;
      this.#applied = ctx.pg.files.acceptedRules;
    }

    const wanted = wantedRules(ctx);
    const canCheckLogin = this.#isOpen() && ctx.isAnswering;
    if (this.#isValidationDue(wanted)) {
      this.#startCheck(() => this.#validate(wanted));
    } else if (canCheckLogin && this.files.loginCheck.isDue) {
      this.#startCheck(() => this.#checkLogin());
    }
  }

  #isValidationDue(wanted: HbaRuleSet): boolean {
    const { nowMs } = this.ctx;
    const last = this.#validation;
    if (nowMs < this.#retryAtMs) return false;
    if (last.kind === "unchecked" || last.version !== wanted.version) return true;
    return last.kind === "refused" && nowMs >= last.recheckAtMs;
  }

  /** Why PostgreSQL has refused the wanted rules; null if it has not. */
  get #refusal(): RulesFault | null {
    return this.#validation.kind === "refused" ? this.#validation.fault : null;
  }

  #isOpen(): boolean {
    return this.ctx.isUp && this.files.rendered.hba === "open";
  }

  /** Runs a check in the background. Any error is logged, and the check is retried later. */
  #startCheck(check: () => Promise<void>): void {
    this.#isChecking = true;
    this.ctx.scope.spawn(async () => {
      try {
        await check();
      } catch (error) {
        this.ctx.warn(error);
        this.#retryAtMs = this.ctx.nowMs + RETRY_MS;
      }
      this.#isChecking = false;
      if (this.#mustReload) this.ctx.waker.wake();
    });
  }

  async #checkLogin(): Promise<void> {
    const { mustReload } = await this.files.loginCheck.run();
    if (mustReload) this.#mustReload = true;
  }

  /** Has PostgreSQL parse the rules. A refusal that repeats is neither logged nor reloaded again. */
  async #validate(wanted: HbaRuleSet): Promise<void> {
    const { pg, log } = this.ctx;
    const { version } = wanted;
    if (this.#validation.kind === "unchecked") warnOfIgnoredRules(this.ctx, wanted);

    pg.files.wantRules(wanted);
    const fault = await pg.files.validateWantedRules();
    if (!fault) {
      this.#validation = { kind: "accepted", version };
      this.#mustReload = true;
      return;
    }

    const previous = this.#refusal;
    const isRepeated = previous?.why === fault.why;
    const recheckAtMs = this.ctx.nowMs + RECHECK_MS;
    this.#validation = { kind: "refused", version, fault: isRepeated ? previous : fault, recheckAtMs };
    if (isRepeated) return;

    this.#mustReload = true;
    log("error", "hba_rule_invalid", "Could not apply a pg_hba rule", {
      reason: fault.why,
      detail: fault.blocksAllClients ? "No client can log in." : "The previous rules remain in effect.",
      hint: "Correct the rule with pgraft ctl config set.",
    });
  }

  /** What is wrong with this node's rules, or null. */
  get fault(): string | null {
    const { parseError } = this.files.loginCheck.status;
    return this.#refusal?.why ?? (parseError && `PostgreSQL could not parse pg_hba.conf: ${parseError}`);
  }

  /** Why no client can log in on this node; null if no cause is known. The most specific cause comes first. */
  whyLoginsFail(): string | null {
    const { parseError, result } = this.files.loginCheck.status;
    if (this.#refusal?.blocksAllClients) return this.#refusal.why;
    if (this.#applied?.rules.length === 0) return "no pg_hba rules are configured";
    if (result.kind === "refused") return this.fault ?? result.why;
    // A standby runs no test login. If it cannot parse its file, it may still have the rules with which it started,
    // and those reject all clients.
    const mayStillBeClosed = this.ctx.server?.kind === "standby" && parseError !== null;
    return mayStillBeClosed ? this.fault : null;
  }

  /** Whether a new client would find no free connection slot, or get no response. */
  areLoginsBlocked(): boolean {
    return this.#areLoginsUnknown() || this.#isFull();
  }

  #areLoginsUnknown(): boolean {
    const { isAnswering, nowMs } = this.ctx;
    const isUnanswered = this.#isOpen() && (!isAnswering || this.files.loginCheck.status.isUnanswered);
    return this.#unanswered.trueMs(isUnanswered, nowMs) >= MAX_UNANSWERED_MS;
  }

  #isFull(): boolean {
    return this.files.loginCheck.status.result.kind === "full";
  }

  /** The state of the rules and of logins, for the node's report. */
  report(): ReportPart {
    const report: ReportPart = {};
    if (this.#areLoginsUnknown()) report.areLoginsUnknown = true;
    if (this.#applied) report.hbaVersion = this.#applied.version;
    if (this.#validation.kind === "refused") report.hbaRefusedVersion = this.#validation.version;
    if (this.#isFull()) report.isFull = true;
    return report;
  }
}

/** Warns if the node's own file has other rules. That file applies only until the cluster has its own. */
function warnOfIgnoredRules({ log, options: { hba } }: Context, wanted: HbaRuleSet): void {
  // The container image writes its default rules into the file at each start, with this prefix.
  const hasOperatorRules = hba.some(({ name }) => !name.startsWith("image_"));
  if (hasOperatorRules && JSON.stringify(hba) !== JSON.stringify(wanted.rules)) {
    log("warning", "local_hba_ignored", "Ignoring [postgresql.hba], which differs from the cluster configuration", {
      hint: "See pgraft ctl config show.",
    });
  }
}
