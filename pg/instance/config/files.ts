/**
 * Writes a server's configuration files.
 *
 * `pgraft_parameters.conf`, which postgresql.conf includes last, holds the user's parameters and the defaults. The end
 * of `postgresql.auto.conf` holds the replication settings, where they override ALTER SYSTEM (R27).
 *
 * `pgraft_hba.conf` and `pgraft_ident.conf` hold the current access rules, and only pgraft's command line names them.
 * The standard `pg_hba.conf` always rejects clients, so a server that someone else starts cannot serve any (R25).
 *
 * @module
 */
import { isIP } from "node:net";
import { join } from "node:path";
import {
  currentUserAndGroup,
  type HostPort,
  messageOf,
  pathExists,
  PEER_ADDRESSES,
  readTextFileIfExists,
} from "../../../base/mod.ts";
import {
  applicationName,
  failoverTimeoutMs,
  type NamedHbaRule,
  NO_SLOT_SETTINGS,
  SLOT_SYNC_MAJOR,
  type SlotSettings,
  streamTimeoutMs,
  synchronousStandbyNames,
} from "../../cluster/mod.ts";
import { type DataDir, writeStandbySignal } from "../host/data_dir.ts";
import { replaceIfChanged, writeDurably, writeIfChanged } from "../host/disk.ts";
import { ACTIVE_HBA_FILE, ACTIVE_IDENT_FILE, PARAMETERS_FILE } from "../host/layout.ts";
import type { InstanceOptions, TlsFiles } from "../host/options.ts";
import { type BadLine, commentOut, findFatalAlterations } from "./bad_lines.ts";
import { readTls, tlsPaths, tlsSettings, writeTlsCopies } from "./certificates.ts";
import { type Admission, formatHba, formatIdent, OWNED_FILE_MARK } from "./hba.ts";
import { findParameterFault, findStartFault } from "./node_config_check.ts";
import {
  configuredLimits,
  DEFAULT_SETTINGS,
  fixedSettings,
  logDestination,
  STEADY_SETTINGS,
  type UserParameters,
  userSettings,
} from "./settings.ts";
import { conninfo, formatSettings, mergeAutoConf, TRUE_SETTING } from "./syntax.ts";
import { templateDataDir } from "./trial_start.ts";
import { type HbaRuleSet, type RulesFault, rulesToOpen, UserRuleStore } from "./user_rules.ts";
import { SlotRetention } from "./wal_retention.ts";

const INCLUDE_LINE = "include_if_exists 'pgraft_parameters.conf'";
/** The network timeout of a clone or rewind. */
const TOOL_TIMEOUT_MS = 10_000;

/** The login that a member uses to stream, clone and rewind. */
export interface ReplicationLogin {
  /** The member's own role. */
  readonly replicationUser: string;
  /** Goes into the password file and nowhere else. */
  readonly replicationPassword: string;
}

/** Another node's PostgreSQL. */
export interface ResolvedServer extends HostPort {
  /** The IP addresses of `host`; by default the last known ones. If there are none, libpq resolves the name. */
  readonly addresses?: readonly string[];
}

/** A standby's connection to its upstream. */
export interface UpstreamConnection extends ResolvedServer {
  /** This standby's name in the sync rule (R3). */
  readonly applicationName: string;
  /** This standby's slot on the upstream. */
  readonly slotName: string;
}

/** The settings to write to the server's files. */
export interface ServerFileSettings extends ReplicationLogin {
  /** The upstream; null for none (R12). */
  readonly upstream: UpstreamConnection | null;
  /** The rule, as PostgreSQL reads it (R5). */
  readonly synchronousStandbyNames: string;
  /** Whether clients are admitted (R22). */
  readonly hba: Admission;
  /** The roles that `repair` admits, where pg_ident.conf must name each. */
  readonly roles?: readonly string[];
  /** The timeouts of the WAL stream derive from this (R40). */
  readonly failoverTimeoutMs: number;
  /** The settings for failover slots; absent if there are none. */
  readonly slots?: SlotSettings;
}

/** Writes the server's configuration: parameters, owned settings, pg_hba rules, certificates and the password file. */
export class ConfigFiles {
  /** The owned settings that were last rendered (R27). */
  rendered: ReadonlyMap<string, string> = new Map();
  /** Why the configured certificates were rejected; null if they are in use. */
  tlsFault: string | null = null;
  /** The files named on pgraft's command line. Any other start uses the closed default files. */
  readonly hbaFile: string;
  readonly identFile: string;
  readonly #options: InstanceOptions;
  readonly #passFile: string;
  readonly #osUser = currentUserAndGroup().user;
  readonly #rules: UserRuleStore;
  readonly #retention: SlotRetention;
  /** The role that the password file is for; empty until it is written. */
  #role = "";
  /** The user's current parameters. */
  #parameters: ReadonlyMap<string, string>;
  #placeholders: ReadonlyMap<string, string> = new Map();

  constructor(private readonly data: DataDir) {
    const { options } = data;
    this.#options = options;
    this.#passFile = join(data.runDir, "passfile");
    this.hbaFile = data.file(ACTIVE_HBA_FILE);
    this.identFile = data.file(ACTIVE_IDENT_FILE);
    this.#parameters = options.parameters;
    this.#rules = new UserRuleStore(data);
    this.#retention = new SlotRetention(data);
  }

  /** Copies the certificates, and loads the last accepted pg_hba rules, so that they survive restarts. */
  async prepare(): Promise<void> {
    await this.writeTls();
    await this.#rules.load();
  }

  /** Writes the running server's configuration files, and returns whether any changed (R27). */
  async render(config: ServerFileSettings): Promise<boolean> {
    const options = this.#options;
    const autoConf = this.data.file("postgresql.auto.conf");
    // Write the password first: a walreceiver needs it for the new upstream.
    const wrotePassword = await this.writePassFile(config, config.upstream);
    const settings = this.#ownedSettings(config);
    const hbaRules = config.hba === "open" ? rulesToOpen(this.#rules.state) : [];
    const ident = formatIdent({ ...options, hbaRules }, this.#osUser, config.hba, config.roles);
    const wroteIdent = await replaceIfChanged(this.identFile, ident);
    const wroteHba = await replaceIfChanged(this.hbaFile, formatHba({ ...options, hbaRules }, config.hba));

    const merged = mergeAutoConf(await readTextFileIfExists(autoConf) ?? "", settings);
    const wroteSettings = await writeIfChanged(autoConf, merged);
    this.rendered = settings;
    return wrotePassword || wroteIdent || wroteHba || wroteSettings;
  }

  /** The settings that can change while the server runs, last in postgresql.auto.conf (R27). */
  #ownedSettings(
    { upstream, failoverTimeoutMs, synchronousStandbyNames, slots = NO_SLOT_SETTINGS }: ServerFileSettings,
  ): Map<string, string> {
    const sendsFeedback = slots.sendsFeedback || TRUE_SETTING.test(this.#parameters.get("hot_standby_feedback") ?? "");

    const settings = new Map([
      ["primary_conninfo", upstream ? this.#primaryConninfo(upstream, failoverTimeoutMs) : ""],
      ["primary_slot_name", upstream?.slotName ?? ""],
      ["synchronous_standby_names", synchronousStandbyNames],
      ["hot_standby_feedback", sendsFeedback ? "on" : "off"],
      ["log_destination", logDestination(this.#parameters)],
      ...STEADY_SETTINGS,
    ]);
    if (this.#options.binaries.major >= SLOT_SYNC_MAJOR) {
      settings.set("sync_replication_slots", slots.syncs ? "on" : "off");
      settings.set("synchronized_standby_slots", slots.standbySlots);
    }
    return settings;
  }

  #primaryConninfo(upstream: UpstreamConnection, failoverTimeoutMs: number): string {
    const timeoutMs = streamTimeoutMs(failoverTimeoutMs);
    const parts = this.conninfo(upstream, upstream.applicationName, timeoutMs);
    // The walsender of a broken connection must exit soon, because it holds the standby's slot. This is set per
    // connection, so that logical replication keeps the server's timeouts.
    parts.options = `-c wal_sender_timeout=${2 * timeoutMs} -c tcp_user_timeout=${timeoutMs}`;
    // Only the slot sync worker uses `dbname`. It is always set, because changing it would restart the stream.
    if (this.#options.binaries.major >= SLOT_SYNC_MAJOR) parts.dbname = "postgres";
    return conninfo(parts);
  }

  /** The libpq parameters with which this node connects to another one as its replication role. */
  conninfo(server: ResolvedServer, applicationName: string, timeoutMs = TOOL_TIMEOUT_MS): Record<string, string> {
    const { host, port, addresses = PEER_ADDRESSES.lastKnown(host) } = server;

    // With hostaddr, libpq uses the name only for the certificate and the password file. It is set even while DNS works,
    // because a walreceiver that hangs in a lookup would delay the next failover.
    const target = addresses.length > 0
      ? { host: addresses.map(() => host).join(), hostaddr: addresses.join() }
      : { host };
    const parts: Record<string, string> = {
      ...target,
      port: String(port),
      user: this.#role,
      passfile: this.#passFile,
      application_name: applicationName,
      connect_timeout: "2",
      keepalives_idle: "2",
      keepalives_interval: "1",
      // On Linux this also limits the unanswered keepalives.
      tcp_user_timeout: String(timeoutMs),
    };
    if (this.#options.tls) {
      // libpq 14 can't match an IP address with a certificate. Channel binding still proves that the server has the
      // password.
      parts.sslmode = this.#options.binaries.major < 15 && isIP(host) ? "verify-ca" : "verify-full";
      parts.channel_binding = "require";
      parts.sslrootcert = tlsPaths(this.#options).ca;
    }
    return parts;
  }

  /**
   * Writes the password file, which only the instance's user can read, and connects as that role from now on. The
   * password is for one server alone, so a walreceiver with outdated settings can't log in at another (R12).
   */
  async writePassFile(
    { replicationUser, replicationPassword }: ReplicationLogin,
    server: HostPort | null,
  ): Promise<boolean> {
    this.#role = replicationUser;
    if (server === null) return await replaceIfChanged(this.#passFile, "");

    const fields = [server.host, String(server.port), "*", replicationUser, replicationPassword];
    const line = fields.map((field) => field.replaceAll(/([\\:])/g, "\\$1")).join(":");
    return await replaceIfChanged(this.#passFile, `${line}\n`);
  }

  /**
   * Writes the default files, which keep a server closed that pgraft did not start (R25). Returns whether any changed.
   */
  async writeClosed(directory = this.data.path): Promise<boolean> {
    const hba = join(directory, "pg_hba.conf");
    const ident = join(directory, "pg_ident.conf");
    await keepOriginal(hba);
    await keepOriginal(ident);
    const wroteHba = await writeIfChanged(hba, formatHba(this.#options, "closed"));
    const wroteIdent = await writeIfChanged(ident, formatIdent(this.#options, this.#osUser, "closed"));
    const wroteParameters = await this.writeParameters(directory);
    return wroteHba || wroteIdent || wroteParameters;
  }

  /**
   * Ensures that any start of the directory is a closed standby (R25). Returns whether a configuration file changed.
   */
  async writeClosedStandby(directory = this.data.path): Promise<boolean> {
    const changed = await this.writeClosed(directory);
    await writeStandbySignal(directory);
    return changed;
  }

  /** Writes new user parameters; returns whether the files changed. The caller reloads. */
  async configure(parameters: ReadonlyMap<string, string>): Promise<boolean> {
    this.#parameters = parameters;
    return await this.writeParameters();
  }

  /** Returns PostgreSQL's error for invalid parameters; null if they are valid. Needs no server. */
  async checkParameters(parameters: ReadonlyMap<string, string>): Promise<string | null> {
    const { runDir, path, options: { binaries, tls } } = this.data;
    const setup = { binaries, runDir, model: await templateDataDir(path, binaries) };
    return await findParameterFault(binaries, runDir, parameters) ??
      await findStartFault(setup, parameters, tls ? tlsPaths(this.#options) : null);
  }

  /**
   * Sets the custom placeholder settings for the next write and reload. ALTER SYSTEM accepts a custom setting only if
   * it exists. Returns whether they changed.
   */
  setPlaceholders(settings: ReadonlyMap<string, string>): boolean {
    const previous = formatSettings(this.#placeholders);
    this.#placeholders = settings;
    return formatSettings(settings) !== previous;
  }

  /** The user's current parameters, with the minimum limits from a directory's pg_control (T30). */
  async userParameters(directory = this.data.path): Promise<UserParameters> {
    const control = await this.data.control(directory);
    return {
      parameters: this.#parameters,
      least: control?.standbyLimits ?? new Map(),
      major: this.#options.binaries.major,
    };
  }

  /** The configured values of the limits that a standby must at least match (T30). */
  get limits(): Map<string, number> {
    return configuredLimits(this.#parameters, this.#options.binaries.major);
  }

  /** The settings for a start with the configured limits, even if those in pg_control and in the files are higher. */
  get loweredSettings(): Map<string, string> {
    const user = { parameters: this.#parameters, least: new Map(), major: this.#options.binaries.major };
    return new Map([...fixedSettings(user), ...this.limits].map(([name, value]) => [name, String(value)]));
  }

  /** The limits that are higher in pg_control than configured. Only a primary can lower them (T30). */
  async settingsToLower(): Promise<string[]> {
    const { least } = await this.userParameters();
    const { limits } = this;
    return [...least].filter(([name, value]) => (limits.get(name) ?? value) < value).map(([name]) => name);
  }

  /** Writes pgraft_parameters.conf, and includes it in postgresql.conf. Returns whether either changed. */
  async writeParameters(directory = this.data.path): Promise<boolean> {
    const user = await this.userParameters(directory);
    const slotLimit = await this.#retention.setting();
    const tls = this.#options.tls ? tlsSettings(this.#options) : {};
    const settings = new Map([
      ...DEFAULT_SETTINGS,
      ["max_slot_wal_keep_size", slotLimit],
      ...userSettings(user),
      ...fixedSettings(user),
      ...this.#placeholders,
      ...Object.entries(tls),
    ]);
    const wrote = await writeIfChanged(
      join(directory, PARAMETERS_FILE),
      `${OWNED_FILE_MARK}\n${formatSettings(settings)}`,
    );
    const addedInclude = await includeParameters(directory);
    return wrote || addedInclude;
  }

  /** Measures the disk, and returns whether the WAL retention limit of slots has changed (R41). */
  measureRetention(neededBytes: number): Promise<boolean> {
    return this.#retention.update(neededBytes);
  }

  /**
   * Copies the certificates for PostgreSQL, which rereads them at a reload; returns whether any changed. Invalid ones
   * would prevent the next start, so the previous ones are kept.
   */
  async writeTls(): Promise<boolean> {
    const { tls, runDir, log } = this.#options;
    if (!tls) return false;
    const paths = tlsPaths(this.#options);
    let texts: TlsFiles;
    try {
      texts = await readTls(tls);
      this.tlsFault = null;
    } catch (error) {
      const why = messageOf(error);
      if (!await pathExists(paths.key)) throw error;
      if (why !== this.tlsFault) log("error", `${why}. The ones before stay in use`);
      this.tlsFault = why;
      return false;
    }
    return await writeTlsCopies(runDir, texts);
  }

  /** Sets the wanted pg_hba rules. They replace the accepted ones only after `validateWantedRules`. */
  wantRules(rules: HbaRuleSet): void {
    this.#rules.setWanted(rules);
  }

  /** The newest set that PostgreSQL accepted, or null. */
  get acceptedRules(): HbaRuleSet | null {
    return this.#rules.state.accepted;
  }

  /** Validates the wanted rules. The next `render()` writes an accepted set; a rejected set changes nothing. */
  validateWantedRules(templateDir?: string): Promise<RulesFault | null> {
    return this.#rules.validate(templateDir);
  }

  /** Returns why PostgreSQL would reject the rules, or null. It needs no running server. */
  checkRules(rules: readonly NamedHbaRule[]): Promise<string | null> {
    return this.#rules.check(rules);
  }

  /** Comments out the ALTER SYSTEM settings that made a start fail with `error`. Returns whether there were any. */
  async disableFatalAlterations(error: string): Promise<boolean> {
    const badLines = await findFatalAlterations(this.data.file("postgresql.auto.conf"), {
      error,
      rendered: this.rendered,
      tryWith: (alterations) => {
        const parameters = new Map(this.#parameters);
        for (const { name, value } of alterations) parameters.set(name, value);
        return this.checkParameters(parameters);
      },
    });
    await this.disableBadLines(badLines);
    return badLines.length > 0;
  }

  /**
   * Comments out lines that make PostgreSQL reject all settings. Otherwise its upstream could not be changed or
   * cleared, which would block a failover (R12).
   */
  async disableBadLines(badLines: readonly BadLine[]): Promise<void> {
    for (const [file, lines] of Map.groupBy(badLines, ({ file }) => file)) {
      await commentOut(file, lines.map(({ line }) => line));
      for (const { line, why, name } of lines) {
        // Drop an unknown user parameter, or pgraft would write it again.
        const known = new Map([...this.#parameters].filter(([key]) => key.toLowerCase() !== name?.toLowerCase()));
        const isUserParameter = known.size < this.#parameters.size;
        this.#parameters = known;
        this.#options.log(
          "warning",
          isUserParameter
            ? `PostgreSQL does not know the parameter "${name}", which is left out: correct it in [postgresql.parameters], or with pgraft ctl config set`
            : `Line ${line} of "${file}" kept PostgreSQL from all of its settings (${why}), and is a comment now: correct it`,
        );
      }
    }
  }
}

/** Backs up a file of an adopted directory, once. */
export async function keepOriginal(path: string): Promise<void> {
  const previous = await readTextFileIfExists(path);
  if (previous === null || previous.startsWith(OWNED_FILE_MARK)) return;
  const copy = `${path}.before-pgraft`;
  if (!await pathExists(copy)) await writeDurably(copy, previous);
}

/** Makes the include directive the last line of postgresql.conf. Returns whether the file changed. */
async function includeParameters(dataDir: string): Promise<boolean> {
  const path = join(dataDir, "postgresql.conf");
  const previous = await readTextFileIfExists(path) ?? "";
  if (previous.trimEnd().endsWith(INCLUDE_LINE)) return false;
  const lines = previous.split("\n").filter((line) => line.trim() !== INCLUDE_LINE);
  const text = `${lines.join("\n").trimEnd()}\n\n${INCLUDE_LINE}\n`;
  await writeDurably(path, text.trimStart());
  return true;
}
