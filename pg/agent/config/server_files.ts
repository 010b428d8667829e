/**
 * The settings through which the agent controls PostgreSQL: the upstream, the synchronous standbys, and whether
 * pg_hba.conf admits clients.
 *
 * Writing a file does not change the running server. So two states are tracked: `written` is in the files, and
 * `rendered` is what the server is known to have loaded. Decisions that affect safety use only the latter.
 *
 * @module
 */
import { nullIf } from "../../../base/mod.ts";
import {
  failoverTimeoutMs,
  newestConfig,
  NO_SLOT_SETTINGS,
  PLACEHOLDER_LIST,
  type SlotSettings,
} from "../../cluster/mod.ts";
import type { HbaAccess, HbaRuleSet, UpstreamConnection } from "../../instance/mod.ts";
import type { RenderedState, SettingsView, StandbyListState } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { DriftTracker } from "./drift.ts";
import { LoginChecker } from "./login_check.ts";
import { RoleNameCache } from "./role_names.ts";

const SERVER_FILES_FILE = "files.json";

/** Differs from every generated password, so that `reconcileLogin()` rewrites the files. */
const UNKNOWN_PASSWORD = "";

const NOTHING_LOADED: RenderedState = { hba: null, rule: null, upstream: null };

/** The variable settings in the server's files. */
interface WrittenSettings {
  readonly upstream: UpstreamConnection | null;
  /** The value of `synchronous_standby_names`. */
  readonly names: string;
  readonly hba: HbaAccess;
  /** With `hba` set to `repair`: the roles as which pgraft's OS user may log in on the local socket (R22). */
  readonly roles?: readonly string[];
  readonly slots: SlotSettings;
}

/** The settings that the agent owns in the server's files, and how far the running server follows them. */
export class ServerFiles {
  readonly loginCheck: LoginChecker;
  readonly drift: DriftTracker;
  readonly #roleNames: RoleNameCache;
  #written: WrittenSettings = { upstream: null, names: PLACEHOLDER_LIST, hba: "closed", slots: NO_SLOT_SETTINGS };
  #rendered = NOTHING_LOADED;
  #standbyList: StandbyListState = "unverified";

  /** The replication password in the files; null if no agent has written any. */
  #password: string | null = null;
  /** The last logged pg_hba error. */
  #hbaFault: string | null = null;

  constructor(private readonly ctx: Context) {
    this.drift = new DriftTracker(ctx);
    this.#roleNames = new RoleNameCache(ctx);
    this.loginCheck = new LoginChecker(ctx, this.#roleNames);
  }

  /** Reads what an earlier agent has written, whose server may still run. */
  async load(): Promise<void> {
    // The file is not synced, so a machine crash may have truncated it. No server survives such a crash, so a truncated
    // file can be treated as missing.
    const previous = await this.ctx.machine.load<WrittenSettings>(SERVER_FILES_FILE).catch(nullIf(SyntaxError));
    if (!previous) return;

    this.#written = previous;
    // That agent may have exited between a change of password and writing the files.
    this.#password = UNKNOWN_PASSWORD;
    // It may have exited before the reload, or before all sessions had ended.
    if (previous.hba !== "open") this.recordLoaded({ hba: "closing" });
  }

  /** The settings in the files. */
  get written(): WrittenSettings {
    return this.#written;
  }

  /** The settings that the running server is known to have loaded. */
  get rendered(): RenderedState {
    return this.#rendered;
  }

  view(): SettingsView {
    return {
      standbyList: this.#standbyList,
      hasDrift: this.drift.isConfirmed,
      admitsRepair: this.#written.hba === "repair",
    };
  }

  /**
   * Records that PostgreSQL enforces `synchronous_standby_names`: it started with a list, or a commit was seen waiting.
   * A reload is not enough, because commits ignore a first list until the checkpointer publishes it (T8).
   */
  confirmStandbyList(): void {
    this.#standbyList = "enforced";
  }

  /** Records that the list may have been empty, so a commit must be seen waiting before it is relied on (R20). */
  distrustStandbyList(): void {
    this.#standbyList = "unverified";
  }

  /** Forgets what a stopped server had loaded. */
  forget(): void {
    this.#rendered = NOTHING_LOADED;
    this.distrustStandbyList();
    this.drift.record([], 0);
  }

  /** Whether this agent or an earlier one has written the files. */
  get isWritten(): boolean {
    return this.#password !== null;
  }

  /** Records what the running server has loaded. */
  recordLoaded(change: Partial<RenderedState>): void {
    this.#rendered = { ...this.#rendered, ...change };
  }

  /** Rewrites the files, and returns whether any changed. Omitted fields keep their values. */
  async write(change: Partial<WrittenSettings> = {}): Promise<boolean> {
    const { pg, login, machine, state } = this.ctx;
    const former = this.#written;
    const next = { ...former, ...change };
    // Logical slots are synchronized only from a primary that is known to be open, so a change of upstream turns that
    // off. A slot sync worker that waits for a frozen primary could block a promotion (R35).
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
    this.#written = next;
    this.#password = login.replicationPassword;
    this.drift.recordWrite();

    // No fsync is needed: after a machine crash the server starts with newly written files.
    await machine.saveUnsynced(SERVER_FILES_FILE, next);
    return changed;
  }

  /** Rewrites the files and signals a reload, without waiting for it. */
  async apply(change: Partial<WrittenSettings> = {}): Promise<void> {
    await this.write(change);
    await this.ctx.pg.requestReload();
  }

  /** Lets this process's OS user log in as any role, to fix what keeps a primary from opening (R22). */
  async admitRepair(): Promise<void> {
    await this.apply({ hba: "repair", roles: await this.#roleNames.list() });
    this.ctx.log(
      "warning",
      "repair_access_enabled",
      "Primary cannot accept clients, allowing local logins for repair",
      { detail: "pgraft's OS user can log in as any role on the Unix socket." },
    );
  }

  /** Updates a running server's files when the member's replication login has changed. */
  async reconcileLogin(): Promise<void> {
    const { isUp, login, pg } = this.ctx;
    if (!isUp || !this.isWritten || this.#password === login.replicationPassword) return;
    if (await this.write()) await pg.requestReload();
  }

  /** If the upstream's host, port or IP addresses have changed, makes the next plan configure it again. */
  forgetMovedUpstream(): void {
    const { state, machine } = this.ctx;
    const loaded = this.#rendered.upstream;
    const member = loaded && state.members.get(loaded.id);
    if (!member) return;

    const written = this.#written.upstream;
    const isSameEndpoint = written !== null && member.host === written.host && member.port === written.port;
    const isCurrent = isSameEndpoint && machine.addressesOf(member.host).join() === written.addresses?.join();
    if (!isCurrent) this.recordLoaded({ upstream: null });
  }

  /** Resolves when the settings are reloaded. A pg_hba error is logged once and not thrown. */
  async reloadSettings(): Promise<void> {
    const fault = await this.ctx.pg.reloadSettings();
    if (fault !== null && fault !== this.#hbaFault) {
      this.ctx.log("warning", "hba_reload_failed", "Could not reload pg_hba.conf", { reason: fault });
    }
    this.#hbaFault = fault;
  }

  /** Logs and reverts outside changes, such as ALTER SYSTEM, to the managed settings (R27). */
  async undoDrift(): Promise<void> {
    this.drift.logChanges();
    if (this.drift.affects("synchronous_standby_names")) this.distrustStandbyList();
    await this.write();
    await this.reloadSettings();
  }
}

/** The pg_hba rules of the cluster, or those of this node's file before the cluster is bootstrapped. */
export function wantedRules({ state, options }: Context): HbaRuleSet {
  const config = newestConfig(state);
  return { version: config?.version ?? 0, rules: config?.hba ?? options.hba };
}
