import { formatLsn, type Lsn, messageOf } from "../../../base/mod.ts";
import {
  type ConfigVersion,
  failoverTimeoutMs,
  newestConfig,
  NO_SLOT_SETTINGS,
  PLACEHOLDER_LIST,
  type SlotSettings,
} from "../../cluster/mod.ts";
import {
  type Admission,
  type Drift,
  type HbaRuleSet,
  InstanceError,
  type LoginCheck,
  type RulesFault,
  type UpstreamConnection,
} from "../../instance/mod.ts";
import type { AgentReport, LocalView, RenderedState } from "../../policy/mod.ts";
import { BRIEFLY, type Context, Stopwatch } from "../core/context.ts";

/** The server's configuration: the settings that the agent owns, the users' parameters, and their pg_hba rules. */

const PROVEN_CONFIG_FILE = "proven_parameters.json";
const SERVER_FILES_FILE = "files.json";
const ROLES_FILE = "roles.json";
/** How long an owned setting may differ after the files were written; a reload takes a moment. */
const DRIFT_MS = 1000;
/** The interval between two checks that clients can log in. */
const CHECK_INTERVAL_MS = 5000;
/** How long the last login stays evidence while PostgreSQL keeps the checks waiting. One slow check is only load. */
const MAX_UNANSWERED_MS = 2 * CHECK_INTERVAL_MS;
/** The delay of the first check after an opening, when the clients that waited need the processor. */
const FIRST_CHECK_MS = 1000;
/** How long a question about the configuration may take. */
const QUERY_TIMEOUT_MS = 2000;

/** The interval between checks while a standby waits for its primary to lower a setting. */
const STATUS_INTERVAL_MS = 1000;
/** The delay before the rules are checked again after an attempt that failed. */
const RETRY_MS = 2000;
/** The interval between checks of refused rules. The operator may have corrected a file that they name. */
const RECHECK_MS = 5000;

/** The variable settings in the server's files. */
interface WrittenSettings {
  readonly upstream: UpstreamConnection | null;
  readonly names: string;
  readonly hba: Admission;
  readonly roles?: readonly string[];
  readonly slots: SlotSettings;
}

/** The settings that the agent owns in the server's files, and how far the running server follows them. */
export class ServerFiles {
  written: WrittenSettings = { upstream: null, names: PLACEHOLDER_LIST, hba: "closed", slots: NO_SLOT_SETTINGS };
  /** What the running server is known to have loaded. */
  rendered: RenderedState = { hba: null, rule: null, upstream: null };
  /**
   * Whether `synchronous_standby_names` may have been empty since the start. A commit must then be seen waiting (T8,
   * R20).
   */
  mayHaveBeenEmpty = true;
  readonly loginCheck: LoginChecker;
  #writtenAtMs: number;
  /** The replication password in the files; null if no agent has written any. */
  #password: string | null = null;
  /** The last logged pg_hba error. */
  #hbaFault: string | null = null;
  /** Owned settings that differ from the files (R27), where they were last seen correct, and where wrong. */
  #drift: readonly Drift[] = [];
  #driftFromLsn = 0;
  #driftToLsn = 0;

  constructor(private readonly ctx: Context) {
    this.#writtenAtMs = ctx.nowMs;
    this.loginCheck = new LoginChecker(ctx);
  }

  /** Reads what an earlier agent has written, whose server may still run. */
  async load(): Promise<void> {
    const found = await this.ctx.machine.load<WrittenSettings>(SERVER_FILES_FILE).catch((error) =>
      error instanceof SyntaxError ? null : Promise.reject(error)
    );
    if (!found) return;
    this.written = found;
    // That agent may have exited between a change of password and writing the files.
    this.#password = "";
    // It may have exited before the reload, or before all sessions had ended.
    if (found.hba !== "open") this.loaded({ hba: "closing" });
  }

  get isWritten(): boolean {
    return this.#password !== null;
  }

  /** Records what the running server has loaded. */
  loaded(change: Partial<RenderedState>): void {
    this.rendered = { ...this.rendered, ...change };
  }

  /** Rewrites the files, and returns whether any changed. Omitted fields keep their values. */
  async write(change: Partial<WrittenSettings> = {}): Promise<boolean> {
    const { pg, login, machine, state } = this.ctx;
    const former = this.written;
    const next = { ...former, ...change };
    // Slots are copied only from an upstream that is known to be an open primary (R35).
    if (change.upstream !== undefined) next.slots = { ...next.slots, syncs: false };
    const { names, ...others } = next;
    pg.files.wantRules(wantedRules(this.ctx));
    const changed = await pg.files.render({
      ...login,
      ...others,
      synchronousStandbyNames: names,
      failoverTimeoutMs: failoverTimeoutMs(state),
    });
    if (next.hba !== former.hba) this.loginCheck.reset();
    this.written = next;
    this.#password = login.replicationPassword;
    this.#writtenAtMs = this.ctx.nowMs;
    this.#drift = [];
    // No fsync is needed: after a machine crash the server starts with newly written files.
    await machine.saveUnsynced(SERVER_FILES_FILE, next);
    return changed;
  }

  /** Rewrites the files and signals a reload, without waiting for it. */
  async apply(change: Partial<WrittenSettings> = {}): Promise<void> {
    await this.write(change);
    await this.ctx.pg.reload({ settle: false });
  }

  /** Lets this process's OS user log in as any role, to cure what keeps a primary from opening (R22). */
  async admitRepair(): Promise<void> {
    const { pg, machine, log } = this.ctx;
    const roles = await pg.logins.listForIdent(BRIEFLY).catch(() => machine.load<string[]>(ROLES_FILE)) ?? [];
    await this.apply({ hba: "repair", roles });
    log(
      "warning",
      "This primary stays closed until it can open. pgraft's OS user may log in as any role on its socket",
    );
  }

  /** Updates a running server's files when the member's replication login has changed. */
  async reconcileLogin(): Promise<void> {
    const { isUp, login, pg } = this.ctx;
    if (!isUp || !this.isWritten || this.#password === login.replicationPassword) return;
    if (await this.write()) await pg.reload({ settle: false });
  }

  /** If the upstream has registered or resolves to another address, makes the next plan configure it again. */
  forgetMovedUpstream(): void {
    const member = this.ctx.state.members.get(this.rendered.upstream?.id ?? 0);
    const { upstream } = this.written;
    if (!member) return;
    const isSame = member.host === upstream?.host && member.port === upstream.port &&
      this.ctx.machine.addressesOf(member.host).join() === upstream.addresses?.join();
    if (!isSame) this.loaded({ upstream: null });
  }

  /** Resolves when the settings are reloaded. A pg_hba error is logged once and not thrown. */
  async reloadSettings(): Promise<void> {
    const fault = await this.ctx.pg.reload({ of: "settings" });
    if (fault !== null && fault !== this.#hbaFault) this.ctx.log("warning", fault);
    this.#hbaFault = fault;
  }

  /** Records the owned settings that were seen to differ at an LSN. */
  recordDrift(drift: readonly Drift[], lsn: Lsn): void {
    this.#drift = drift;
    this.#driftToLsn = lsn;
    if (drift.length === 0) this.#driftFromLsn = lsn;
  }

  get hasDrift(): boolean {
    return this.#drift.length > 0 && this.ctx.nowMs - this.#writtenAtMs >= DRIFT_MS;
  }

  /** Logs and reverts outside changes to owned settings (R27). */
  async undoDrift(): Promise<void> {
    const { log } = this.ctx;
    for (const { name, expected, actual } of this.#drift) {
      log("warning", `${name} was changed to "${actual}", which pgraft undoes: it is "${expected}"`, {
        from: formatLsn(this.#driftFromLsn),
        to: formatLsn(this.#driftToLsn),
      });
      if (name === "synchronous_standby_names") this.mayHaveBeenEmpty = true;
    }
    await this.write();
    await this.reloadSettings();
  }
}

/** Parameters that a server has started with. */
type ProvenConfig = Pick<ConfigVersion, "version" | "parameters">;

/** Brings the cluster's parameters to the local PostgreSQL. */
export class ClusterParameters {
  /** Why this node does not have the written version; null when it has. */
  fault: string | null = null;
  /** Whether PostgreSQL was started and has not responded yet. */
  isStartPending = false;
  /** The version last written for the server; 0 for this node's own file. */
  #version = 0;
  /** Whether writing that version has failed halfway. Files may then have changed, and no reload has followed. */
  #isHalfWritten = false;
  /** The fallback: the parameters of the last successful start; null if unknown. */
  #proven: ProvenConfig | null = null;
  #pendingRestart: readonly string[] = [];
  /** Settings that the primary must lower first (T30). */
  #pendingPrimary: readonly string[] = [];
  /** Whether the pending settings must be queried again. */
  #isStale = true;
  #queriedAtMs = -Infinity;
  /** What was pending when the server last started. */
  #triedAtStart: readonly string[] = [];
  /** The values with which a start has failed. A later version that still has them would fail too. */
  #failed: { readonly values: readonly (readonly [string, string | undefined])[]; readonly why: string } | null = null;

  constructor(private readonly ctx: Context, private readonly files: ServerFiles) {}

  async load(): Promise<void> {
    this.#proven = await this.ctx.machine.load(PROVEN_CONFIG_FILE);
  }

  view(otherFault: string | null): LocalView["config"] {
    return {
      version: this.#version,
      pendingRestart: this.#pendingRestart,
      pendingPrimary: this.#pendingPrimary,
      ...this.#isStale && { isStale: true },
      fault: this.fault ?? this.#failed?.why ?? otherFault,
    };
  }

  /** Writes the newest version to the server's files, and reloads a running server. */
  async reconcile(): Promise<void> {
    const ctx = this.ctx;
    const newest = newestConfig(ctx.state);
    if (newest && (newest.version !== this.#version || this.#isHalfWritten)) await this.#apply(newest);
    const isDue = (this.#isStale || this.#pendingPrimary.length > 0) &&
      ctx.nowMs - this.#queriedAtMs >= STATUS_INTERVAL_MS;
    if (ctx.isAnswering && isDue) await this.refreshStatus();
  }

  async #apply(newest: ConfigVersion): Promise<void> {
    const { options, pg, log } = this.ctx;
    // The node's file applies only at bootstrap.
    const differing = [...options.parameters].filter(([name, value]) => newest.parameters[name.toLowerCase()] !== value)
      .map(([name]) => name);
    if (this.#version === 0 && differing.length > 0) {
      log(
        "warning",
        `[postgresql.parameters] differs from the cluster's configuration, which counts: ${differing.join(", ")}; ` +
          "see pgraft ctl config show",
      );
    }
    const isRetry = this.#isHalfWritten;
    this.#isHalfWritten = true;
    const changed = newest.version !== this.#version && await this.#write(newest);
    this.expireStatus();
    const { isUp } = this.ctx;
    // Some owned settings follow from the configuration.
    const isRendered = isUp && this.files.isWritten && await this.files.write();
    this.#isHalfWritten = false;
    if (!isUp || !(changed || isRendered || isRetry)) return;
    await pg.reload();
    log("info", `Configuration ${newest.version} is in force`);
  }

  async #write({ version, parameters }: ConfigVersion): Promise<boolean> {
    const changed = await this.ctx.pg.files.configure(new Map(Object.entries(parameters)));
    this.#version = version;
    this.fault = null;
    if (this.#failed?.values.some(([name, value]) => parameters[name] !== value)) this.#failed = null;
    return changed;
  }

  /** Writes the newest version before a start. */
  async prepareStart(): Promise<void> {
    const newest = newestConfig(this.ctx.state);
    if (newest && newest.version !== this.#version) await this.#write(newest);
  }

  /** Queries which settings are pending or were rejected. */
  async refreshStatus(): Promise<void> {
    const { pg, log, nowMs } = this.ctx;
    const before = this.#pendingRestart.join(", ");
    this.#queriedAtMs = nowMs;
    try {
      const seen = await pg.status.viewConfiguration({ timeoutMs: QUERY_TIMEOUT_MS });
      this.#pendingRestart = seen.pendingRestart;
      this.#pendingPrimary = seen.pendingPrimary;
      this.#isStale = false;
      this.fault = seen.fault ?? this.fault;
      const names = seen.pendingRestart.join(", ");
      if (names !== "" && names !== before) log("info", `Settings that wait for a restart: ${names}`);
    } catch (error) {
      log("info", `Could not query PostgreSQL's settings: ${messageOf(error)}`);
    }
  }

  /** Has the pending settings queried again. */
  expireStatus(): void {
    this.#isStale = true;
    this.#queriedAtMs = -Infinity;
  }

  /** Nothing is pending after a start. */
  resetStatus(): void {
    if (this.#pendingRestart.length > 0) this.#triedAtStart = this.#pendingRestart;
    this.#pendingRestart = this.#pendingPrimary = [];
    this.expireStatus();
  }

  /** Saves the version that PostgreSQL has started with as the new fallback. */
  async prove(): Promise<void> {
    this.isStartPending = false;
    const config = this.ctx.state.configs.find(({ version }) => version === this.#version);
    this.resetStatus();
    this.#triedAtStart = [];
    if (this.fault === null) this.#failed = null;
    if (!config || this.fault !== null || this.#proven?.version === config.version) return;
    const proven = { version: config.version, parameters: config.parameters };
    await this.ctx.machine.save(PROVEN_CONFIG_FILE, proven);
    this.#proven = proven;
  }

  /**
   * After a failed start, reverts to the last working parameters, so that a bad value costs a restart and not the node.
   * Returns whether there was a fallback.
   */
  async revert(why: string): Promise<boolean> {
    const proven = this.#proven;
    if (!proven || proven.version === this.#version || this.fault !== null) return false;
    await this.ctx.pg.files.configure(new Map(Object.entries(proven.parameters)));
    this.fault =
      `PostgreSQL does not start with configuration ${this.#version} and has that of ${proven.version}: ${why}`;
    const { parameters } = this.ctx.state.configs.find(({ version }) => version === this.#version) ?? {};
    const names = this.#triedAtStart.length > 0 ? this.#triedAtStart : this.#pendingRestart;
    const values = names.map((name) => [name, parameters?.[name]] as const);
    this.#failed = names.length > 0 ? { values, why: this.fault } : null;
    this.ctx.log("warning", this.fault);
    return true;
  }
}

/** The pg_hba rules of the cluster, or those of this node's file before the cluster is bootstrapped. */
function wantedRules({ state, options }: Context): HbaRuleSet {
  const config = newestConfig(state);
  return { version: config?.version ?? 0, rules: config?.hba ?? options.hba };
}

/** The periodic check that clients can log in. */
class LoginChecker {
  result: LoginCheck = { kind: "ok" };
  /** Why PostgreSQL cannot parse pg_hba.conf; null if it can. */
  parseError: string | null = null;
  /** Whether the last check has waited in vain, for a lock or for an answer. */
  isUnanswered = false;
  dueAtMs = -Infinity;
  /** The password of the role that checks logins; null until this primary has set one. */
  #password: string | null = null;
  #savedRoles = "[]";

  constructor(private readonly ctx: Context) {}

  /** Forgets the last check. The server is opening or closing. */
  reset(): void {
    this.parseError = this.#password = null;
    this.result = { kind: "ok" };
    this.isUnanswered = false;
    this.dueAtMs = this.ctx.nowMs + FIRST_CHECK_MS;
  }

  /**
   * Checks that PostgreSQL can parse its pg_hba file and, on the primary, that a login succeeds. Returns whether the
   * file must be written and loaded again. A failure never causes a failover: the next primary would have the same
   * configuration.
   */
  async run(): Promise<boolean> {
    const { pg, nowMs, log } = this.ctx;
    const nextAtMs = this.dueAtMs = nowMs + CHECK_INTERVAL_MS;
    try {
      await this.#saveRoles();
      const login = await this.#tryLogin();
      this.isUnanswered = false;
      const parseError = await pg.status.findRulesFault(BRIEFLY);
      const wasReset = this.dueAtMs !== nextAtMs;
      if (wasReset) return false;
      if (parseError !== null && this.parseError === null) {
        log("error", `PostgreSQL can't read its pg_hba.conf: ${parseError}`);
      }
      if (login.kind === "refused" && this.result.kind !== "refused") {
        log("error", `Clients cannot log in. ${login.why}`);
      }
      // A file that has just been repaired must be loaded, too.
      const mustReload = login.kind === "refused" || (parseError ?? this.parseError) !== null;
      this.parseError = parseError;
      this.result = login;
      return mustReload;
    } catch (error) {
      this.isUnanswered = error instanceof InstanceError && (error.code === "locked" || error.code === "timeout");
      log("debug", `Could not check that clients can log in: ${messageOf(error)}`);
      return false;
    }
  }

  /** By the time that they are needed, the agent may be unable to ask for them. */
  async #saveRoles(): Promise<void> {
    const { pg, machine } = this.ctx;
    const roles = await pg.logins.listForIdent(BRIEFLY);
    if (JSON.stringify(roles) === this.#savedRoles) return;
    await machine.save(ROLES_FILE, roles).catch(this.ctx.warn);
    this.#savedRoles = JSON.stringify(roles);
  }

  async #tryLogin(): Promise<LoginCheck> {
    const { server, pg: { logins } } = this.ctx;
    if (server?.kind !== "primary") return { kind: "ok" };
    const first = this.#password === null ? null : await logins.checkLogin(this.#password);
    if (first && first.kind !== "refused") return first;
    // The role may have been dropped or changed, which says nothing about clients.
    try {
      this.#password = await logins.resetLoginCheckRole();
    } catch (error) {
      if (first) return first;
      throw error;
    }
    return await logins.checkLogin(this.#password);
  }
}

/** Brings the cluster's pg_hba rules to the local PostgreSQL. */
export class ClientRules {
  #isChecking = false;
  /** The configuration version whose rules PostgreSQL parsed last. */
  #checkedVersion: number | null = null;
  /** When the rules may be checked again after a check that could not run. */
  #retryAtMs = -Infinity;
  /** When refused rules are checked again; infinite while none are refused. */
  #recheckAtMs = Infinity;
  /** The rules by which the server admits clients; null until PostgreSQL has accepted a set. */
  #inForce: HbaRuleSet | null;
  /** Whether PostgreSQL must still reload the accepted rules. */
  #mustReload = false;
  #refused: RulesFault | null = null;
  readonly #unanswered = new Stopwatch();

  constructor(private readonly ctx: Context, private readonly files: ServerFiles) {
    this.#inForce = ctx.pg.files.acceptedRules;
  }

  /**
   * Puts the rules in force once this node's PostgreSQL has accepted all of them, and checks that clients can log in.
   * The checks run in the background, so no change of primary waits for them.
   */
  async reconcile(): Promise<void> {
    const ctx = this.ctx;
    if (this.#isChecking) return;
    if (this.#mustReload) {
      if (this.#isOpen()) await this.files.apply();
      this.#mustReload = false;
      this.#inForce = ctx.pg.files.acceptedRules;
    }
    const { nowMs } = ctx;
    const wanted = wantedRules(ctx);
    const areRulesDue = (wanted.version !== this.#checkedVersion || nowMs >= this.#recheckAtMs) &&
      nowMs >= this.#retryAtMs;
    const isLoginDue = this.#isOpen() && ctx.isAnswering && nowMs >= this.files.loginCheck.dueAtMs;
    if (!areRulesDue && !isLoginDue) return;
    this.#isChecking = true;
    ctx.scope.spawn(() => this.#check(areRulesDue ? wanted : null));
  }

  #isOpen(): boolean {
    return this.ctx.isUp && this.files.rendered.hba === "open";
  }

  /** Checks rules, or without any a login. */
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
    const isOperators = hba.some(({ name }) => !name.startsWith("image_"));
    if (this.#checkedVersion === null && isOperators && JSON.stringify(hba) !== JSON.stringify(wanted.rules)) {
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
    const effect = fault.isShut ? "No client can log in" : "The previous rules stay in force";
    log("error", `${fault.why}. ${effect}: correct the rule with pgraft ctl config set`);
  }

  /** What is wrong with this node's rules, or null. */
  get fault(): string | null {
    const { parseError } = this.files.loginCheck;
    return this.#refused?.why ?? (parseError && `PostgreSQL can't read its pg_hba.conf: ${parseError}`);
  }

  /** Why no client can log in on this node, or null. */
  whyLoginsFail(): string | null {
    const { parseError, result } = this.files.loginCheck;
    if (this.#refused?.isShut) return this.#refused.why;
    if (this.#inForce?.rules.length === 0) return "there is no pg_hba rule";
    if (result.kind === "refused") return this.fault ?? result.why;
    // A standby tries no login, so it cannot tell whether it still has the rules of a closed server.
    return this.ctx.server?.kind === "standby" && parseError !== null ? this.fault : null;
  }

  report(): Partial<AgentReport> {
    const { isAnswering, nowMs } = this.ctx;
    const isUnanswered = this.#isOpen() && (!isAnswering || this.files.loginCheck.isUnanswered);
    return {
      ...this.#unanswered.trueMs(isUnanswered, nowMs) >= MAX_UNANSWERED_MS && { areLoginsUnknown: true },
      ...this.#inForce && { hbaVersion: this.#inForce.version },
      ...this.#refused && { hbaRefusedVersion: this.#checkedVersion ?? 0 },
      ...this.files.loginCheck.result.kind === "full" && { isFull: true },
    };
  }
}
